//! The connections over which a replica sends letters to the others. Letters on a broken connection are lost; the group repeats what
//! matters. The receiver sends a pulse back, so a path that has gone silent is dialled anew without waiting for TCP.
//!
//! A pulse also says whether the receiver reads the notes of `interval`. That of an older program is empty, and it is sent none.

use ringkv_cluster::raft::codec::{Letter, put_letter};
use ringkv_cluster::raft::interval::Note;
use ringkv_cluster::raft::message::NodeId;
use ringkv_io::signal::{Signal, race};
use ringkv_io::{Class, Io, Socket};
use ringkv_shard::common::line::{Line, Nodes};
use ringkv_wire::relay::{Purpose, put_frame};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Entries are dropped while so many bytes wait for a node. Other letters are small, and are dropped at the second bound.
const ENTRIES_BYTES_MAX: usize = 8 << 20;
const WAITING_BYTES_MAX: usize = 32 << 20;
const RETRY: Duration = Duration::from_millis(50);
const PULSE_EVERY: Duration = Duration::from_millis(500);
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// The first byte of a pulse, from this program on.
const READS_NOTES: u8 = 1;

/// Letters for one node.
#[derive(Default)]
struct Outbox {
    frames: RefCell<Vec<u8>>,
    work: Signal,
    /// A note has asked for a connection.
    is_wanted: Cell<bool>,
    /// Whether the receiver reads notes. None until the first pulse of the connection.
    reads_notes: Cell<Option<bool>>,
}

/// The lines to all others.
pub(crate) struct Lines {
    io: Io,
    nodes: Rc<dyn Nodes>,
    outboxes: RefCell<BTreeMap<NodeId, Rc<Outbox>>>,
    /// A line is new, so letters may have been lost.
    pub is_renewed: Cell<bool>,
}

impl Lines {
    pub(crate) fn new(io: &Io, nodes: Rc<dyn Nodes>) -> Rc<Lines> {
        Rc::new(Lines { io: io.clone(), nodes, outboxes: RefCell::default(), is_renewed: Cell::new(false) })
    }

    fn outbox(self: &Rc<Lines>, to: NodeId) -> Rc<Outbox> {
        let mut outboxes = self.outboxes.borrow_mut();
        let outbox = outboxes.entry(to).or_insert_with(|| {
            let outbox = Rc::new(Outbox::default());
            drop(self.io.spawn(Class::Foreground, self.clone().keep_up(to, outbox.clone())));
            outbox
        });
        outbox.clone()
    }

    /// Sends a letter as soon as there is a connection.
    pub(crate) fn say(self: &Rc<Lines>, to: NodeId, letter: &Letter) {
        let outbox = self.outbox(to);
        if outbox.frames.borrow().len() < if letter.entry_bytes().is_some() { ENTRIES_BYTES_MAX } else { WAITING_BYTES_MAX } {
            put_frame(&mut outbox.frames.borrow_mut(), |out| put_letter(out, letter));
            outbox.work.raise();
        }
    }

    /// Sends a note if the receiver is known to read it. Else the note is lost, but the node is dialled.
    pub(crate) fn tell(self: &Rc<Lines>, to: NodeId, note: &Note) {
        let outbox = self.outbox(to);
        if outbox.reads_notes.get() == Some(true) && outbox.frames.borrow().len() < WAITING_BYTES_MAX {
            put_frame(&mut outbox.frames.borrow_mut(), |out| note.put(out));
        }
        outbox.is_wanted.set(true);
        outbox.work.raise();
    }

    fn reads_notes(&self, node: NodeId) -> Option<bool> {
        self.outboxes.borrow().get(&node)?.reads_notes.get()
    }

    /// Whether there is a connection to a node, over which it sends pulses.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.reads_notes(node).is_some()
    }

    /// Whether the program at the other end of that connection knows no `interval`.
    pub(crate) fn is_older(&self, node: NodeId) -> bool {
        self.reads_notes(node) == Some(false)
    }

    async fn keep_up(self: Rc<Lines>, to: NodeId, outbox: Rc<Outbox>) {
        let (io, has_work) = (&self.io, || outbox.work.until(|| !outbox.frames.borrow().is_empty()));
        loop {
            outbox.work.until(|| outbox.is_wanted.get() || !outbox.frames.borrow().is_empty()).await;
            if let Ok(mut line) = Line::open(&*self.nodes, to, &Purpose::Letters).await {
                self.is_renewed.set(true);
                let socket = line.socket.clone();
                let sending = async {
                    has_work().await;
                    while io.send(&socket, outbox.frames.take()).await.is_ok() {
                        has_work().await;
                    }
                };
                let listening = async {
                    while let Some(pulse) = io.within(SILENT_AFTER, line.receive()).await.flatten() {
                        outbox.reads_notes.set(Some(pulse.first().is_some_and(|byte| *byte >= READS_NOTES)));
                    }
                };
                race(sending, listening).await;
            }
            outbox.reads_notes.set(None);
            outbox.is_wanted.set(false);
            outbox.frames.take();
            io.sleep(RETRY).await;
        }
    }
}

/// Sends pulses over a line that brings letters, until it ends.
pub(crate) async fn keep_pulsing(io: Io, socket: Socket) {
    let mut pulse = Vec::new();
    put_frame(&mut pulse, |out| out.push(READS_NOTES));
    while io.send(&socket, pulse.clone()).await.is_ok() {
        io.sleep(PULSE_EVERY).await;
    }
}

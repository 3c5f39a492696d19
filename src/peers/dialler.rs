//! Keeps a core's outgoing links connected. A link is opened on first use. If it breaks, it is tried again after a pause. If it stays
//! silent, it is checked, and replaced if it is stuck (`ringkv_cluster::pulse`).

use super::dial::{Attempt, Called};
use super::links::{At, Link, LinkState, Links};
use ringkv_base::limits::{LINK_ATTEMPT_MS, LINK_CONNECT_MS_MAX, LINK_RETRY_MS, LINK_RETRY_MS_MAX, PEER_FRAME_BYTES_MAX};
use ringkv_cluster::pulse::{CONNECTED_WITHIN, Pulse};
use ringkv_io::signal::{Signal, race};
use ringkv_io::{Class, Io, Socket, SocketAddr, within};
use ringkv_wire::frame::{Frame, FrameReader};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// The owner of some links.
pub trait Dialler: 'static {
    fn io(&self) -> &Io;

    fn links(&self) -> &Links;

    fn address(&self, node: u64) -> Option<SocketAddr>;

    /// Whether a link that is down should be tried again.
    fn wants(&self, at: At) -> bool;

    /// Connects and says hello.
    fn greet(&self, at: At) -> impl Future<Output = Attempt>;

    fn on_up(self: &Rc<Self>, link: &Rc<Link>);

    /// None: the frame is malformed, and the link ends.
    fn on_frame(self: &Rc<Self>, link: &Rc<Link>, frame: &Frame<'_>) -> Option<()>;

    fn on_malformed(&self, node: u64);

    /// The connection has ended, or could not be made. `refusal` is what the other side said.
    fn on_down(self: &Rc<Self>, link: &Rc<Link>, refusal: Option<String>);
}

/// Begins to connect an idle link. Its frames are handled in a task of this class.
pub fn connect(dialler: &Rc<impl Dialler>, link: &Rc<Link>, class: Class) {
    dialler.links().set_state(link, LinkState::Connecting);
    let (ours, link) = (dialler.clone(), link.clone());
    drop(dialler.io().spawn(class, async move {
        let mut pause_ms = LINK_RETRY_MS;
        while !ours.io().is_shutting_down() && ours.wants(link.at) {
            let was_up = dial(&ours, &link).await;
            pause_ms = if was_up { LINK_RETRY_MS } else { (pause_ms * 2).min(LINK_RETRY_MS_MAX) };
            race(ours.io().sleep(Duration::from_millis(pause_ms)), link.redial.wait()).await;
        }
        ours.links().set_state(&link, LinkState::Idle);
    }));
}

/// Finds out in the background why a link is silent, and closes it if it is stuck.
pub fn check(dialler: &Rc<impl Dialler>, link: Rc<Link>) {
    if !link.doubted.replace(true) {
        let ours = dialler.clone();
        drop(dialler.io().spawn(Class::Foreground, async move {
            if is_stuck(&ours, &link).await {
                link.close();
            }
            link.doubted.set(false);
        }));
    }
}

/// Whether a silent link must be replaced: the network path is lost, or the node answers on a new connection but still not on this one. A
/// node that is only slow answers on neither, and keeps its link.
async fn is_stuck(dialler: &Rc<impl Dialler>, link: &Link) -> bool {
    let (io, life) = (dialler.io(), link.life.get());
    let Some(address) = dialler.address(link.at.node) else { return true };
    if let Some(Ok(socket)) = within(io, io.now().plus(CONNECTED_WITHIN), io.connect(address)).await {
        io.close(&socket);
        if greet_soon(dialler, link.at).await.is_none() {
            return false;
        }
        // A node that has just woken up may answer the new connection first.
        io.sleep(Duration::from_millis(LINK_RETRY_MS)).await;
    }
    link.life.get() == life && link.pulse.get().is_silent()
}

/// Connects a link and reads from it until it breaks. Returns whether the connection was made.
async fn dial(dialler: &Rc<impl Dialler>, link: &Rc<Link>) -> bool {
    let attempt = greet_soon(dialler, link.at).await.unwrap_or(Err(None));
    if let Ok(Called { socket, rest, .. }) = &attempt {
        link.begin(dialler.io(), socket);
        dialler.links().set_state(link, LinkState::Up);
        dialler.on_up(link);
        link.flush();
        listen(dialler, link, socket, rest).await;
    }
    link.end();
    dialler.links().set_state(link, LinkState::Down);
    let was_up = attempt.is_ok();
    dialler.on_down(link, attempt.err().flatten());
    was_up
}

/// Concurrent attempts to open one link. The first one to finish counts.
#[derive(Default)]
struct Attempts {
    first: Cell<Option<Attempt>>,
    is_over: Cell<bool>,
    ended: Signal,
}

/// Connects and sends the hello. While attempts take long, starts further ones beside them. Returns `None` if none finishes in time.
async fn greet_soon(dialler: &Rc<impl Dialler>, at: At) -> Option<Attempt> {
    let (io, attempts) = (dialler.io(), Rc::new(Attempts::default()));
    let until = io.now().plus(Duration::from_millis(LINK_CONNECT_MS_MAX));
    while !attempts.is_over.get() && io.now() < until {
        let (dialler, ours) = (dialler.clone(), attempts.clone());
        drop(io.spawn(Class::Replication, async move {
            if let Some(attempt) = within(dialler.io(), until, dialler.greet(at)).await
                && !ours.is_over.replace(true)
            {
                ours.first.set(Some(attempt));
                ours.ended.raise();
            }
        }));
        race(attempts.ended.wait(), io.sleep(Duration::from_millis(LINK_ATTEMPT_MS))).await;
    }
    attempts.is_over.set(true);
    attempts.first.take()
}

/// Handles frames until the connection ends. `rest` has come already.
pub(crate) async fn listen(dialler: &Rc<impl Dialler>, link: &Rc<Link>, socket: &Socket, rest: &[u8]) {
    let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
    let mut take_in = |chunk: &[u8]| {
        link.feel(Pulse::heard);
        let is_sound = reader.feed(chunk).all(|frame| frame.is_ok_and(|frame| dialler.on_frame(link, &frame).is_some()));
        reader.release();
        is_sound
    };
    let mut is_sound = take_in(rest);
    while is_sound && let Ok(Some(chunk)) = dialler.io().receive_chunk(socket).await {
        is_sound = take_in(&chunk);
    }
    if !is_sound {
        dialler.on_malformed(link.at.node);
    }
}

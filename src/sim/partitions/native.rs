//! A native connection that a directed test drives by hand. It does no routing and no retries, so the test sees what the node does.

use super::directed::Directed;
use crate::cluster::address;
use ringkv_base::limits::FRAME_BYTES_MAX;
use ringkv_base::record::Version;
use ringkv_base::time::Mono;
use ringkv_io::Socket;
use ringkv_wire::call::Item;
use ringkv_wire::call_id::CallId;
use ringkv_wire::command::{Call, Command, Hello, HelloWants, LevelsAsked, Reply, Request};
use ringkv_wire::frame::{FLAG_FORWARDED, FrameReader};
use ringkv_wire::native::{decode_reply, encode_request};
use ringkv_wire::routes::{Partition, Routes, Seat};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// The data of `Directed` that has partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Database(u32),
    Strict,
}

impl Target {
    pub(super) fn partition<'a>(self, routes: &'a Routes, key: &str) -> &'a Partition {
        match self {
            Target::Database(number) => routes.partition_in_database(number, Some(key.as_bytes())).unwrap(),
            Target::Strict => routes.partition_in_namespace(2, Some(key.as_bytes())).unwrap(),
        }
    }

    /// Keys whose partitions are as wanted.
    pub(super) fn keys(self, routes: &Routes, is_wanted: impl Fn(&Partition) -> bool) -> impl Iterator<Item = String> {
        (0..1000).map(|number| format!("k{number}")).filter(move |key| is_wanted(self.partition(routes, key)))
    }
}

/// An answer.
#[derive(Debug, Default)]
pub(super) struct Heard {
    /// Its values, separated by spaces, or its error code and message.
    pub text: String,
    pub version: Option<Version>,
    pub is_forwarded: bool,
    pub at: Mono,
    last_bytes: Vec<u8>,
}

impl Heard {
    fn of(reply: &Reply<'_>) -> Heard {
        let mut heard = Heard::default();
        let show = |item: &Item<'_>| match *item {
            Item::Null => Some("nil".to_owned()),
            Item::Number(number) => Some(number.to_string()),
            Item::Error(text) => Some(text.to_owned()),
            Item::Array(_) | Item::Map(_) => None,
            Item::Bytes(bytes) => {
                heard.last_bytes = bytes.to_vec();
                Some(String::from_utf8_lossy(bytes).into_owned())
            }
        };
        (heard.text, heard.version) = match reply {
            Reply::Called(items) => (Vec::from_iter(items.iter().filter_map(show)).join(" "), None),
            Reply::Error(error) => (format!("{:?}: {}", error.code, error.message), None),
            Reply::Done { version } => ("done".to_owned(), Some(*version)),
            Reply::Value(value) => (String::from_utf8_lossy(value.value).into_owned(), Some(value.version)),
            other => (format!("{other:?}"), None),
        };
        heard
    }
}

pub(super) struct Native<'a> {
    cluster: &'a Directed,
    socket: Socket,
    out: Vec<u8>,
    sent: u64,
    heard: Rc<RefCell<BTreeMap<u64, Heard>>>,
    /// Nothing is read before this time, beyond the chunk that is awaited.
    pub deaf_until: Rc<Cell<Mono>>,
    pub levels: LevelsAsked,
    pub deadline_ms: u32,
}

impl Native<'_> {
    pub(super) fn open(cluster: &Directed, Seat { node, core }: Seat) -> Native<'_> {
        let node = address(cluster.machine(node.into()));
        let connecting = cluster.spawn(async move |io| io.connect(node).await.unwrap());
        cluster.run.world.run_until(Duration::from_secs(1), || connecting.is_done());
        let (socket, (out, sent, heard, levels, deadline_ms)) = (connecting.take_result().unwrap(), Default::default());
        let mut native = Native { cluster, socket: socket.clone(), out, sent, heard, deaf_until: Rc::default(), levels, deadline_ms };
        let deaf_until = native.deaf_until.clone();
        let (heard, mut reader) = (native.heard.clone(), FrameReader::new(FRAME_BYTES_MAX));
        drop(cluster.spawn(async move |io| {
            while let Ok(Some(chunk)) = io.receive_chunk(&socket).await {
                if io.now() < deaf_until.get() {
                    io.sleep_until(deaf_until.get()).await;
                }
                for frame in reader.feed(&chunk).map(Result::unwrap).filter(|frame| !frame.more()) {
                    let (reply, is_forwarded) = (decode_reply(frame.kind, frame.body).unwrap(), frame.flags & FLAG_FORWARDED != 0);
                    assert!(heard.borrow_mut().insert(frame.id, Heard { is_forwarded, at: io.now(), ..Heard::of(&reply) }).is_none());
                }
            }
        }));
        let hello = Hello { version_min: 1, version_max: 1, core, credential: b"", client_name: "", wants: HelloWants::default() };
        native.ask(0, Command::Hello(hello));
        native
    }

    /// Queues a request until `flush`, and returns its number.
    pub(super) fn queue(&mut self, namespace: u32, command: Command<'_>, id: Option<CallId>) -> u64 {
        let start = self.out.len();
        self.sent += 1;
        encode_request(&mut self.out, self.sent, &Request { deadline_ms: self.deadline_ms, namespace, levels: self.levels, command });
        if let Some(id) = id {
            id.attach(&mut self.out, start);
        }
        self.sent
    }

    pub(super) fn queue_call(&mut self, target: Target, line: &str, id: Option<CallId>) -> u64 {
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes)).into();
        match target {
            Target::Database(database) => self.queue(0, Command::Call(Call { database, words }), id),
            Target::Strict => self.queue(2, Command::NamespaceCall { words }, id),
        }
    }

    pub(super) fn flush(&mut self) {
        let (socket, out) = (self.socket.clone(), std::mem::take(&mut self.out));
        if !out.is_empty() {
            drop(self.cluster.spawn(async move |io| io.send(&socket, out).await.is_ok()));
        }
    }

    pub(super) fn answer(&mut self, number: u64) -> Heard {
        self.flush();
        self.cluster.run.world.run_until(Duration::from_secs(30), || self.heard.borrow().contains_key(&number));
        self.heard.borrow_mut().remove(&number).expect("each request is answered")
    }

    pub(super) fn ask(&mut self, namespace: u32, command: Command<'_>) -> Heard {
        let number = self.queue(namespace, command, None);
        self.answer(number)
    }

    pub(super) fn call(&mut self, target: Target, line: &str) -> Heard {
        let number = self.queue_call(target, line, None);
        self.answer(number)
    }

    pub(super) fn routes(&mut self) -> Routes {
        Routes::decode(&self.ask(0, Command::Catalog { words: vec![&b"routes"[..]].into() }).last_bytes).unwrap()
    }
}

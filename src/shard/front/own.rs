//! Requests that a node makes to itself. They take the same way as a client's, to the core and the node that have their key.

use super::shard::Shard;
use ringkv_acl::{NODE, UserId};
use ringkv_base::limits::FRAME_BYTES_MAX;
use ringkv_io::executor::signal::Signal;
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::ticket::{Collector, Origin, Ticket};
use ringkv_wire::call::Item;
use ringkv_wire::command::{Reply, Request};
use ringkv_wire::frame::FrameReader;
use ringkv_wire::native::decode_reply;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// A request that is under way.
#[derive(Default)]
pub(crate) struct OwnRequest {
    user: UserId,
    frames: RefCell<Vec<u8>>,
    is_over: Cell<bool>,
    ended: Signal,
}

impl Collector for OwnRequest {
    fn room(&self, _: usize) -> usize {
        usize::MAX
    }

    fn user(&self) -> UserId {
        self.user
    }

    fn take(&self, _: usize, frames: &[u8], last: bool) {
        self.frames.borrow_mut().extend_from_slice(frames);
        self.is_over.set(last);
        self.ended.raise();
    }

    fn needs_room(&self, part: usize, _: usize) {
        self.take(part, b"", true);
    }
}

impl OwnRequest {
    pub(crate) fn begin(shard: &Rc<Shard>, request: &Request<'_>) -> Rc<OwnRequest> {
        OwnRequest::begin_for(shard, NODE, request)
    }

    /// The same for a user whose rights were checked. It lists only the keys that he may see.
    pub(crate) fn begin_for(shard: &Rc<Shard>, user: UserId, request: &Request<'_>) -> Rc<OwnRequest> {
        let own = Rc::new(OwnRequest { user, ..OwnRequest::default() });
        shard.handle_own(Ticket { origin: Origin::Part(own.clone()), id: 0 }, request);
        own
    }

    /// Waits for the answer, and shows each of its parts.
    pub(crate) async fn replies(&self, mut show: impl FnMut(Reply<'_>)) -> Result<(), Failure> {
        self.ended.until(|| self.is_over.get()).await;
        let (frames, mut reader) = (self.frames.take(), FrameReader::new(FRAME_BYTES_MAX));
        for frame in reader.feed(&frames) {
            match frame.ok().and_then(|frame| decode_reply(frame.kind, frame.body).ok()).ok_or_else(Failure::unknown)? {
                Reply::Error(error) => return Err(Failure::of_reply(&error)),
                reply => show(reply),
            }
        }
        if frames.is_empty() { Err(Failure::unknown()) } else { Ok(()) }
    }

    /// The same for the items of a call's answer.
    pub(crate) async fn items(&self, mut show: impl FnMut(Item<'_>)) -> Result<(), Failure> {
        self.replies(|reply| {
            if let Reply::Called(items) = reply {
                items.iter().copied().for_each(&mut show);
            }
        })
        .await
    }

    /// The number that a call answers; 0 if it is none.
    pub(crate) async fn number(&self) -> Result<i64, Failure> {
        let mut found = 0;
        self.items(|item| found = if let Item::Number(number) = item { number } else { 0 }).await.map(|()| found)
    }
}

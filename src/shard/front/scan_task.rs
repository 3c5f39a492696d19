//! Answers a native scan whose page the node puts together from requests of its own.

use super::shard::Shard;
use ringkv_io::Class;
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::answers::TOO_MANY_WAIT;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{Command, ErrorCode, Request, Scan};
use ringkv_wire::native::{Form, decode_request};
use std::rc::Rc;

/// A page takes no further key from this size on.
pub(super) const PAGE_BYTES: usize = 512 * 1024;

/// `page` returns the frames of the answer.
pub(super) fn spawn(
    shard: &Rc<Shard>,
    ticket: Ticket,
    (form, body): (Form, &[u8]),
    page: impl AsyncFnOnce(&Rc<Shard>, &Ticket, &Request<'_>, &Scan<'_>) -> Result<Vec<u8>, Failure> + 'static,
) {
    if !shard.common.admit.begin() {
        return shard.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
    }
    let (kept, shard, body) = (shard.common.keep(&ticket, body.len() + PAGE_BYTES), shard.clone(), body.to_vec());
    drop(shard.common.io.clone().spawn(Class::Foreground, async move {
        let (_kept, request) = (kept, decode_request(form, &body).expect("decoded once before"));
        let Command::Scan(scan) = &request.command else { unreachable!("only scans come here") };
        match page(&shard, &ticket, &request, scan).await {
            Ok(frames) => shard.common.answer_frame(&ticket, frames, true),
            Err(failure) => shard.common.answer(&ticket, &failure.reply()),
        }
        shard.common.admit.end();
    }));
}

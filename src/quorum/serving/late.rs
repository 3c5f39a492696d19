//! What a network may do to messages beside losing them: some come late, some twice, the second time later still. A stream of bytes does
//! neither, so the simulator has it done here, where a link's messages are taken in. A node never does.

use crate::cluster::Cluster;
use crate::serving::replicate;
use ringkv_base::checksum::hash64;
use ringkv_base::limits::PEER_FRAME_BYTES_MAX;
use ringkv_io::Class;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::frame::FrameReader;
use ringkv_wire::peer::{AnyMessage, Head, Message, Road, decode_any, encode, encode_repair};
use ringkv_wire::peer_repair::{Ask, Question, RepairMessage};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Whether a message is held up; then it is handled when it comes.
pub(crate) fn is_held_up(cluster: &Rc<Cluster>, ticket: &Ticket, from: u64, head: Head, message: &AnyMessage<'_>) -> bool {
    let Some(late) = cluster.late.as_ref().filter(|late| !late.is_over.load(Ordering::Relaxed)) else { return false };
    let one_in = |one_in| cluster.io.random_u64().is_multiple_of(one_in);
    let (mut bytes, mut is_held_up) = (Vec::new(), false);
    match message {
        AnyMessage::Plain(message @ Message::Store { road, cell, .. }) => {
            // All that its replicas are told of a put goes by its version.
            let of_put = hash64(&cell.newest().to_bytes());
            is_held_up = *road == Road::Put && of_put.is_multiple_of(late.puts_one_in);
            if !is_held_up && !one_in(late.cells_one_in) {
                return false;
            }
            encode(&mut bytes, 0, head, message);
        }
        AnyMessage::Repair(message @ RepairMessage::Ask(Ask { question: Question::Push(_), .. })) if one_in(late.pushes_one_in) => {
            encode_repair(&mut bytes, 0, head, message);
        }
        AnyMessage::Plain(message @ Message::Errand { bytes: errand })
            if matches!(Errand::decode(errand), Ok(Errand::Cells { .. })) && one_in(late.cells_one_in.max(8)) =>
        {
            is_held_up = one_in(2);
            encode(&mut bytes, 0, head, message);
        }
        _ => return false,
    }
    let ms_max = if is_held_up { late.puts_ms_max } else { late.again_ms_max };
    let after = Duration::from_millis(cluster.io.random_u64() % ms_max);
    let ticket = if is_held_up { ticket.clone() } else { Ticket { origin: Origin::Nobody, id: 0 } };
    let cluster = cluster.clone();
    drop(cluster.clone().io.spawn(Class::Replication, async move {
        cluster.io.sleep(after).await;
        let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
        for frame in reader.feed(&bytes) {
            let (head, message) = decode_any(&frame.expect("just encoded")).expect("just encoded");
            replicate::handle_question(&cluster, ticket.clone(), from, head, crate::serving::replicate::token_in(&message), message);
        }
    }));
    is_held_up
}

//! Entry points for fuzzing: plain functions over arbitrary bytes that must neither panic nor grow. A unit test runs them for a fixed
//! budget.

use super::call_id::CallId;
use super::commands::Commands;
use super::frame::{Frame, FrameReader, HEADER_BYTES};
use super::native::{decode_reply, decode_request, encode_reply, encode_request};
use super::peer_stream::StreamMessage;
use super::routes::Routes;
use super::{peer, peer_moves, peer_repair, transaction};
use ringkv_base::limits::FRAME_BYTES_MAX;

/// A stream: however it is cut into chunks, the same frames and the same end come out.
pub fn frame(bytes: &[u8]) {
    let read = |step: usize| {
        let mut reader = FrameReader::new(FRAME_BYTES_MAX);
        let mut seen = Vec::new();
        for chunk in bytes.chunks(step.max(1)) {
            let mut ended = false;
            for frame in reader.feed(chunk) {
                ended |= frame.is_err();
                seen.push(frame.map(|frame| (frame.kind, frame.flags, frame.id, frame.body.to_vec())));
            }
            assert!(reader.held_bytes() <= 2 * bytes.len() + 2 * 64 * 1024 + HEADER_BYTES, "memory follows what arrived");
            if ended {
                break;
            }
        }
        seen
    };
    let whole = read(bytes.len());
    let step = bytes.first().map_or(1, |&b| usize::from(b) + 1);
    assert_eq!(whole, read(step));
    assert_eq!(whole, read(1));
}

/// A kind (2 bytes, LE) and a body: what decodes survives another round.
pub fn body(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first_chunk::<2>() else { return };
    let kind = u16::from_le_bytes(*kind);
    if let Ok(request) = decode_request(kind, body) {
        let mut out = Vec::new();
        encode_request(&mut out, 1, &request);
        assert_eq!(decode_request(kind, &out[HEADER_BYTES..]).as_ref(), Ok(&request));
    }
    if let Ok(reply) = decode_reply(kind, body) {
        let mut out = Vec::new();
        encode_reply(&mut out, 1, &reply);
        assert_eq!(decode_reply(kind, &out[HEADER_BYTES..]).as_ref(), Ok(&reply));
    }
}

/// A kind (2 bytes, LE) and what stands behind it in a frame between nodes. Also taken for a body whose checksum fits, behind which the
/// fuzzer would see nothing: what decodes then survives another round.
pub fn peer(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first_chunk::<2>() else { return };
    let kind = u16::from_le_bytes(*kind);
    let frame = |body| Frame { kind, flags: 0, id: 1, body };
    let _ = peer::decode(&frame(body));
    if let Ok(message) = StreamMessage::decode(&frame(body)) {
        let mut out = Vec::new();
        message.encode(&mut out, 1);
        assert_eq!(StreamMessage::decode(&Frame { kind, flags: 0, id: 1, body: &out[HEADER_BYTES..] }), Ok(message));
    }
    if let Ok((head, message)) = peer::decode_body(kind, body) {
        let mut out = Vec::new();
        peer::encode(&mut out, 1, head, &message);
        assert_eq!(peer::decode(&frame(&out[HEADER_BYTES..])).as_ref(), Ok(&(head, message)));
    }
}

/// The same of a message of repair or forgetting: its kind, and its body.
pub fn peer_repair(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first_chunk::<2>() else { return };
    let kind = u16::from_le_bytes(*kind);
    if let Ok((head, message)) = peer_repair::decode_body(kind, body) {
        let mut out = Vec::new();
        assert_eq!(peer_repair::encode_body(&mut out, head, &message), kind);
        assert_eq!(peer_repair::decode_body(kind, &out).as_ref(), Ok(&(head, message)));
    }
}

/// The same of a message of moves.
pub fn peer_moves(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first_chunk::<2>() else { return };
    let kind = u16::from_le_bytes(*kind);
    if let Ok((head, message)) = peer_moves::decode_body(kind, body) {
        let mut out = Vec::new();
        assert_eq!(peer_moves::encode_body(&mut out, head, &message), kind);
        assert_eq!(peer_moves::decode_body(kind, &out).as_ref(), Ok(&(head, message)));
    }
}

/// A routing table, a command table, a call id, or the words of a transaction. A table that decodes can be used, and encoded again.
pub fn routing(bytes: &[u8]) {
    let words: Vec<&[u8]> = bytes.split(|byte| *byte == b' ').collect();
    if let Ok(routes) = Routes::decode(bytes) {
        let partitions = (0..3).flat_map(|number| [None, Some(bytes)].map(|key| routes.partition_in_database(number, key)));
        assert!(partitions.flatten().filter_map(|it| it.leader).all(|seat| seat.core < routes.nodes[usize::from(seat.node)].cores));
        assert_eq!(Routes::decode(&routes.encode()), Ok(routes));
    }
    if let Ok(commands) = Commands::decode(bytes) {
        for line in ["eval x 1 a", "eval x 9223372036854775807", "xread streams a 0", "xinfo stream", "blpop"] {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            assert!(commands.find(&words).is_none_or(|command| command.keys(&words).all(|key| words.contains(&key))));
        }
        assert_eq!(Commands::decode(&commands.encode()), Ok(commands));
    }
    if let Ok(commands) = transaction::split(&words) {
        assert_eq!(1 + commands.iter().map(|command| 1 + command.len()).sum::<usize>(), words.len());
    }
    let _ = CallId::of(u16::MAX, bytes);
}

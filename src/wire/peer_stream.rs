//! The frames of a link that carries many streams to the databases of a node. A frame's id is the number of its stream.
//!
//! The dialler asks for such a link in the frame id of its hello, and the welcome repeats that id. The bytes of a stream are frames
//! of `relay`, which have checksums.

use super::frame::Frame;
use super::native::{WireError, Writer, access, bad, frozen};

/// The most bytes of a stream in one frame.
pub const PIECE_BYTES_MAX: usize = 64 * 1024;

/// The bodies as they lie on the wire.
pub mod body {
    super::frozen! {
        /// 0x0200
        Open / ArchivedOpen [3] { group: u16, is_watched: u8 }
        /// 0x0201
        Data / ArchivedData [8] { bytes: Vec<u8> }
        /// 0x0202
        Credit / ArchivedCredit [4] { bytes: u32 }
    }
}

const OPEN: u16 = 0x0200;
/// The kind of a frame with bytes of a stream.
pub const DATA: u16 = 0x0201;
const CREDIT: u16 = 0x0202;
const CLOSE: u16 = 0x0203;
const PING: u16 = 0x0204;
const PONG: u16 = 0x0205;

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StreamMessage {
    /// A new stream to the replica of a group. A watched stream ends when its link falls silent.
    Open {
        group: u16,
        is_watched: bool,
    },
    Data(Vec<u8>),
    /// The receiver may send so many more bytes.
    Credit(u32),
    /// Both directions end.
    Close,
    /// These two are about the whole link.
    Ping,
    Pong,
}

impl StreamMessage {
    /// Appends its frame. Long data takes several frames.
    pub fn encode(&self, out: &mut Vec<u8>, stream: u64) {
        let mut writer = Writer::new(out);
        let kind = match self {
            StreamMessage::Open { group, is_watched } => {
                writer.u16(*group).u8(u8::from(*is_watched));
                OPEN
            }
            StreamMessage::Data(bytes) => {
                let mut rest = &bytes[..];
                while rest.len() > PIECE_BYTES_MAX {
                    let span = writer.bytes(&rest[..PIECE_BYTES_MAX]);
                    writer.span(span);
                    writer.finish(DATA, 0, stream);
                    (writer, rest) = (Writer::new(out), &rest[PIECE_BYTES_MAX..]);
                }
                let span = writer.bytes(rest);
                writer.span(span);
                DATA
            }
            StreamMessage::Credit(bytes) => {
                writer.u32(*bytes);
                CREDIT
            }
            StreamMessage::Close => CLOSE,
            StreamMessage::Ping => PING,
            StreamMessage::Pong => PONG,
        };
        writer.finish(kind, 0, stream);
    }

    pub fn decode(frame: &Frame<'_>) -> Result<StreamMessage, WireError> {
        Ok(match frame.kind {
            OPEN => {
                let open = access::<body::ArchivedOpen>(frame.body)?;
                StreamMessage::Open { group: open.group.to_native(), is_watched: open.is_watched != 0 }
            }
            DATA => match access::<body::ArchivedData>(frame.body)?.bytes.as_slice() {
                bytes if (1..=PIECE_BYTES_MAX).contains(&bytes.len()) => StreamMessage::Data(bytes.to_vec()),
                _ => return Err(bad("a piece of a stream is empty or too long")),
            },
            CREDIT => StreamMessage::Credit(access::<body::ArchivedCredit>(frame.body)?.bytes.to_native()),
            CLOSE => StreamMessage::Close,
            PING => StreamMessage::Ping,
            PONG => StreamMessage::Pong,
            _ => return Err(bad("no message of a stream")),
        })
    }
}

/// Sets the id of the frame that `bytes` begin with.
pub fn set_frame_id(bytes: &mut [u8], id: u64) {
    bytes[8..super::frame::HEADER_BYTES].copy_from_slice(&id.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::StreamMessage::*;
    use super::*;
    use crate::frame::FrameReader;
    use ringkv_base::prng::Prng;

    #[test]
    fn messages_come_back_and_damaged_ones_do_no_harm() {
        let mut prng = Prng::new(1);
        for message in [Open { group: 300, is_watched: true }, Data(vec![7; 9]), Credit(70_000), Close, Ping, Pong] {
            let (mut bytes, mut reader) = (Vec::new(), FrameReader::new(99));
            message.encode(&mut bytes, 1);
            set_frame_id(&mut bytes, 5);
            let frame = reader.feed(&bytes).next().unwrap().unwrap();
            assert_eq!((frame.id, StreamMessage::decode(&frame)), (5, Ok(message)));
            for _ in 0..500 {
                let mut damaged = [&frame.kind.to_le_bytes(), frame.body].concat();
                let at = prng.below(damaged.len() as u64) as usize;
                damaged[at] = prng.next_u64() as u8;
                crate::fuzz::peer(&damaged);
            }
        }
    }
}

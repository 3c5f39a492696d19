//! The id that makes a write to a database or a strict namespace safe to repeat.
//!
//! A client has *slots*, each for one write at a time. A partition logs the last sequence number of each slot with that write and its
//! reply. It answers the same number from that record, and refuses a lower one. This is the slot table of NFS 4.1.

use crate::frame::{FLAG_CALL_ID, HEADER_BYTES, set_flag};
use crate::native::{WireError, bad};
use ringkv_base::codec::{Malformed, Reader};

/// A client may send an id for this long after `issued_ms`.
pub const LIFE_MS: u64 = 20_000;
/// The size of an encoded id.
pub const BYTES: usize = 34;

/// All tries of one write carry the same id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallId {
    /// Drawn at random.
    pub slot: u128,
    /// Rises with each write of the slot.
    pub sequence: u64,
    /// The partition that runs the write and keeps its record, even if its keys have moved.
    pub partition: u16,
    /// The time of the first try, in Unix milliseconds by the cluster's clock.
    pub issued_ms: u64,
}

impl CallId {
    /// Adds the id to the request that `encode_request` has just appended at `frame_start`. It goes in front of the body.
    ///
    /// # Panics
    /// If no frame begins there.
    pub fn attach(&self, out: &mut Vec<u8>, frame_start: usize) {
        self.put(out);
        let (header, body) = out[frame_start..].split_at_mut(HEADER_BYTES);
        body.rotate_right(BYTES);
        header[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
        set_flag(header, FLAG_CALL_ID);
    }

    /// The id of a request with these flags and this body.
    ///
    /// # Errors
    /// The flags announce an id, and the body is too short.
    #[inline]
    pub fn of(flags: u16, body: &[u8]) -> Result<Option<CallId>, WireError> {
        (flags & FLAG_CALL_ID != 0).then(|| CallId::read(&mut Reader::new(body)).map_err(|_| bad("the body lacks its call id"))).transpose()
    }

    /// Appends the id's bytes.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.slot.to_le_bytes());
        out.extend(self.sequence.to_le_bytes());
        out.extend(self.partition.to_le_bytes());
        out.extend(self.issued_ms.to_le_bytes());
    }

    /// Reads what `put` has written.
    ///
    /// # Errors
    /// Bytes are missing.
    pub fn read(reader: &mut Reader<'_>) -> Result<CallId, Malformed> {
        let slot = u128::from_le_bytes(reader.array()?);
        Ok(CallId { slot, sequence: reader.u64()?, partition: reader.u16()?, issued_ms: reader.u64()? })
    }
}

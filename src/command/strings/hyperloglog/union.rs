//! The union of HyperLogLogs, in a form that the compiler's vector instructions can merge.
//!
//! Three bytes of the dense form have four registers. The first and the last lie within a byte. The other two do if all is shifted by half
//! a byte. So a union has two planes of masked bytes, and a merge takes the maximum byte by byte.

use super::{DENSE_BYTES, HEADER_BYTES, HyperLogLog, estimate_of};
use crate::db::Done;

const PLANE_BYTES: usize = DENSE_BYTES - HEADER_BYTES;
/// The bits of a register at each end of a byte.
const LOW: u8 = 0x3F;
const HIGH: u8 = 0xFC;

static ALIGNED_MASKS: [[u8; 3]; PLANE_BYTES / 3] = [[LOW, 0, HIGH]; _];
static SHIFTED_MASKS: [[u8; 3]; PLANE_BYTES / 3] = [[HIGH, LOW, 0]; _];

pub(crate) struct Union {
    aligned: Vec<u8>,
    shifted: Vec<u8>,
}

impl Union {
    pub(crate) fn new() -> Union {
        Union { aligned: vec![0; PLANE_BYTES], shifted: vec![0; PLANE_BYTES] }
    }

    /// # Errors
    /// The counter is damaged.
    pub(crate) fn add(&mut self, counter: &HyperLogLog) -> Done {
        if !counter.is_dense() {
            return counter.each_raised(|index, value| {
                self.raise(index, value);
                Ok(())
            });
        }
        let bytes = &counter.0[HEADER_BYTES..];
        for ((own, mask), byte) in self.aligned.iter_mut().zip(ALIGNED_MASKS.as_flattened()).zip(bytes) {
            *own = (*own).max(byte & mask);
        }
        for (((own, mask), byte), next) in self.shifted.iter_mut().zip(SHIFTED_MASKS.as_flattened()).zip(bytes).zip(&bytes[1..]) {
            *own = (*own).max((byte >> 4 | next << 4) & mask);
        }
        Ok(())
    }

    fn raise(&mut self, index: usize, value: u8) {
        let at = index / 4 * 3;
        let (own, bits) = match index % 4 {
            0 => (&mut self.aligned[at], value),
            1 => (&mut self.shifted[at], value << 2),
            2 => (&mut self.shifted[at + 1], value),
            _ => (&mut self.aligned[at + 2], value << 2),
        };
        *own = (*own).max(bits);
    }

    pub(crate) fn estimate(&self) -> u64 {
        // Most registers have one of a few values. With a single histogram, each increment would wait for the one before.
        let (mut low, mut high) = ([[0_u32; 256]; 4], [[0_u32; 256]; 4]);
        for (aligned, shifted) in self.aligned.as_chunks::<6>().0.iter().zip(self.shifted.as_chunks::<6>().0) {
            for (counts, byte) in low.iter_mut().zip([aligned[0], shifted[1], aligned[3], shifted[4]]) {
                counts[usize::from(byte)] += 1;
            }
            for (counts, byte) in high.iter_mut().zip([shifted[0], aligned[2], shifted[3], aligned[5]]) {
                counts[usize::from(byte)] += 1;
            }
        }
        estimate_of(&std::array::from_fn(|value| low.iter().zip(&high).map(|(low, high)| low[value] + high[value << 2]).sum()))
    }

    pub(crate) fn to_dense(&self) -> HyperLogLog {
        let mut dense = HyperLogLog::new_dense();
        for ((byte, aligned), shifted) in dense.0[HEADER_BYTES..].iter_mut().zip(&self.aligned).zip(&self.shifted) {
            *byte = aligned | shifted << 4;
        }
        for (byte, shifted) in dense.0[HEADER_BYTES + 1..].iter_mut().zip(&self.shifted) {
            *byte |= shifted >> 4;
        }
        dense
    }
}

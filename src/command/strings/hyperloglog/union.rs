//! The union of HyperLogLogs, in a form that the compiler's vector instructions can merge and count.
//!
//! Three bytes of the dense form have four registers. A union has a plane for each of the four, with a byte for each register.

use super::{HEADER_BYTES, HyperLogLog, REGISTERS, estimate_of};
use crate::db::Done;

const PLANE_BYTES: usize = REGISTERS / 4;
const REGISTER_MASK: u8 = 0x3F;
/// So many registers are counted side by side, each in a byte.
const LANES: usize = 128;
const _: () = assert!(REGISTERS / LANES <= u8::MAX as usize);

pub(crate) struct Union(Vec<u8>);

/// Runs an inlined closure with AVX2, if the CPU has it. SSE2 cannot gather every third byte.
#[inline(always)]
fn with_wide_vectors<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        #[target_feature(enable = "avx2")]
        fn with_avx2<R>(work: impl FnOnce() -> R) -> R {
            work()
        }
        // SAFETY: the CPU has that feature.
        return unsafe { with_avx2(work) };
    }
    work()
}

#[inline(always)]
fn merge(planes: &mut [[u8; PLANE_BYTES]], dense: &[[u8; 3]; PLANE_BYTES]) {
    let [first, second, third, fourth] = planes else { unreachable!("a union has four planes") };
    for at in 0..PLANE_BYTES {
        let [low, middle, high] = &dense[at];
        first[at] = first[at].max(low & REGISTER_MASK);
        second[at] = second[at].max((low >> 6 | middle << 2) & REGISTER_MASK);
        third[at] = third[at].max((middle >> 4 | high << 4) & REGISTER_MASK);
        fourth[at] = fourth[at].max(high >> 2);
    }
}

/// Registers have about twenty different values. A pass of vectors for each is faster than one pass of single increments.
#[inline(always)]
fn histogram(registers: &[u8]) -> [u32; 64] {
    let (mut counts, mut lowest, mut highest) = ([0; 64], u8::MAX, 0);
    for register in registers {
        (lowest, highest) = (lowest.min(*register), highest.max(*register));
    }
    for value in lowest..=highest {
        let mut lanes = [0_u8; LANES];
        for some in registers.as_chunks::<LANES>().0 {
            for (lane, register) in lanes.iter_mut().zip(some) {
                *lane += u8::from(*register == value);
            }
        }
        counts[usize::from(value)] = lanes.iter().map(|lane| u32::from(*lane)).sum();
    }
    counts
}

impl Union {
    pub(crate) fn new() -> Union {
        Union(vec![0; REGISTERS])
    }

    /// # Errors
    /// The counter is damaged.
    pub(crate) fn add(&mut self, counter: &HyperLogLog) -> Done {
        if self.add_dense(&counter.0) {
            return Ok(());
        }
        counter.each_raised(|index, value| {
            let own = &mut self.0[index % 4 * PLANE_BYTES + index / 4];
            *own = value.max(*own);
            Ok(())
        })
    }

    /// Returns false unless the bytes are a dense HyperLogLog.
    pub(crate) fn add_dense(&mut self, bytes: &[u8]) -> bool {
        let Some(dense) = super::is_dense(bytes).then(|| bytes[HEADER_BYTES..].as_chunks().0.first_chunk()).flatten() else { return false };
        with_wide_vectors(
            #[inline(always)]
            || merge(self.0.as_chunks_mut().0, dense),
        );
        true
    }

    pub(crate) fn estimate(&self) -> u64 {
        estimate_of(&with_wide_vectors(
            #[inline(always)]
            || histogram(&self.0),
        ))
    }

    pub(crate) fn to_dense(&self) -> HyperLogLog {
        let mut dense = HyperLogLog::new_dense();
        with_wide_vectors(
            #[inline(always)]
            || pack(self.0.as_chunks().0, dense.0[HEADER_BYTES..].as_chunks_mut().0),
        );
        dense
    }
}

#[inline(always)]
fn pack(planes: &[[u8; PLANE_BYTES]], dense: &mut [[u8; 3]]) {
    let [first, second, third, fourth] = planes else { unreachable!("a union has four planes") };
    for (at, [low, middle, high]) in dense[..PLANE_BYTES].iter_mut().enumerate() {
        (*low, *middle, *high) = (first[at] | second[at] << 6, second[at] >> 2 | third[at] << 4, third[at] >> 4 | fourth[at] << 2);
    }
}

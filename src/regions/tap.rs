//! Reads one namespace for an archive or a consumer, in rounds (S10).
//!
//! A round sends the calls of `Source::poll`, waits a moment for answers, and takes a `harvest`. The next round confirms it. So the caller
//! must drop the tap if it cannot store a harvest.

use crate::cell::cells_of;
use crate::resolved::Cover;
use crate::source::{Arrived, Reading, Source};
use crate::wire::{Bytes, wire_struct};
use crate::words::{BATCH_BYTES_MAX, Description, Part};
use ringkv_base::time::{Mono, WallMs};
use std::time::Duration;

/// About the cells of one harvest, with their copies.
const HARVEST_BYTES: u32 = 48 << 20;
const BATCH_BYTES_MIN: u32 = 256 << 10;

wire_struct! {
    /// One namespace's share of a segment of an archive.
    Portion {
        name: String,
        /// A namespace gets a new sink when it is made anew, or when its archiver was away for too long.
        sink: u64,
        /// The log has all cells of this sink. Otherwise a base of this sink has the older ones.
        is_whole: bool,
        since_ms: WallMs,
        /// With this segment and the earlier ones.
        cover: Cover,
        cells: Bytes,
    }
}

/// The result of a round.
#[derive(Debug, Default)]
pub struct Harvest {
    pub cells: Vec<u8>,
    pub cover: Cover,
    /// The next round should begin at once.
    pub has_more: bool,
}

/// See the module.
pub struct Tap {
    pub source: Source,
    arrived: Arrived,
}

impl Tap {
    pub fn new(name: &str, map: Description, sink: u64, now: Mono) -> Tap {
        let cores: u32 = map.nodes.iter().map(|node| u32::from(node.cores)).sum();
        let batch_bytes = (HARVEST_BYTES / cores.max(1)).clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX);
        let pause = Duration::ZERO;
        let reading = Reading { sink, part: Part::default(), batch_bytes, window: 1, busy_pause: pause, idle_pause: pause };
        Tap { source: Source::new(name, map, reading, now), arrived: Arrived::default() }
    }

    /// Goes on from the cover of an earlier tap of the same sink.
    pub fn resume(&mut self, cover: Cover) {
        self.source.resolver.resume(&self.source.map, cover);
    }

    /// Later copies of the cells so far are passed on again.
    pub fn forget_cells(&mut self) {
        self.arrived = Arrived::default();
    }

    pub fn harvest(&mut self, now: Mono) -> Harvest {
        let (mut harvest, mut scratch) = (Harvest::default(), Vec::new());
        for held in self.source.held() {
            let (batch, mut failed) = (self.source.batch(held).expect("it is held"), Vec::new());
            harvest.has_more |= batch.has_more;
            for parcel in &batch.parcels {
                let Ok(cells) = cells_of(&parcel.cells.0) else {
                    failed.push(parcel.claim.vnode);
                    continue;
                };
                for cell in cells {
                    let id = cell.id(&mut scratch);
                    if !self.arrived.has(id) {
                        self.arrived.add(id);
                        cell.put(&mut harvest.cells);
                    }
                }
            }
            self.source.settle(now, held, &failed);
        }
        Harvest { cover: self.source.advance(), ..harvest }
    }
}

//! A Bloom filter as it is stored. It scales by adding sub-filters (Almeida and others, "Scalable Bloom filters", 2007).
//!
//! The head has the filter's description, and then its bytes: inline if they are few, else as `Pieces`. Only the last sub-filter takes
//! items, and all others are full.
//!
//! ```text
//! 3 | items u64 | error rate f64 | capacity varint | expansion varint (0: it does not scale) | sub-filters varint
//!   | for each: hashes u8, log2 of a block's bytes u8, blocks varint | the bits
//! ```
//!
//! Each sub-filter begins at a multiple of its block size. Up to 768 bytes of bits stand in the head, and more lie in pieces. An item's
//! block and bits come from its XXH3-128 and SplitMix64.

use super::layer::{BLOCK_BYTES_MAX, BLOCK_BYTES_MIN, Hashed, Layer};
use crate::db::{CommandError, Db, Done, damaged};
use crate::keys::audit::Audit;
use crate::storage::collection::{COUNTED_LAYOUT, body};
use crate::storage::pieces::{Pieces, Show};
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use std::ops::Range;

/// These three bounds are those of Redis. It lowers a higher rate to `RATE_MAX`.
pub(super) const CAPACITY_MAX: u64 = 1 << 30;
pub(super) const EXPANSION_MAX: u64 = 32_768;
pub(super) const RATE_MAX: f64 = 0.25;
const LAYERS_MAX: usize = 1024;
const BYTES_MAX: usize = 64 << 30;
/// Up to this size the bytes lie in the head.
const INLINE_BYTES_MAX: usize = 768;
/// The cost of sizing a sub-filter, in lookups.
const SIZING_COST: u32 = 32;
/// A description that leaves a node begins with this. Redis's own begins with a count that never gets so high.
const MAGIC: &[u8] = b"ringkvBF";

pub(crate) const BAD_DATA: &str = "ERR received bad data";
const FULL: &str = "ERR non scaling filter is full";
const TOO_LARGE: &str = "ERR problem inserting into filter: a filter has at most 64 GiB and 1024 sub-filters";

/// What a client chooses for a new filter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Options {
    pub rate: f64,
    /// Of the first sub-filter.
    pub capacity: u64,
    /// Each sub-filter has so many times the capacity of the one before. 0: the filter does not scale.
    pub expansion: u64,
}

impl Options {
    pub(super) const DEFAULT: Options = Options { rate: 0.01, capacity: 100, expansion: 2 };

    /// The rates of all sub-filters add up to less than the filter's: 1/2 + 1/6 + 1/12 + … = 1.
    pub(super) fn rate_of(&self, layer: usize) -> f64 {
        if self.expansion == 0 { self.rate } else { self.rate / ((layer + 1) * (layer + 2)) as f64 }
    }

    pub(super) fn capacity_of(&self, layer: usize) -> u64 {
        self.capacity.saturating_mul(self.expansion.saturating_pow(layer as u32))
    }
}

#[derive(Clone, Debug)]
enum Bytes {
    Inline(Vec<u8>),
    Pieces(Pieces),
}

/// An open filter. A command gets one from `open`, `new` or `described`, and calls `save` after a change.
#[derive(Clone, Debug)]
pub(crate) struct Filter {
    pub(super) options: Options,
    /// The number of items that were added.
    pub(super) items: u64,
    pub(super) layers: Vec<Layer>,
    bytes: Bytes,
    /// `None`: no key has it yet.
    deadline_ms: Option<WallMs>,
}

impl Filter {
    /// # Errors
    /// As `Db::work`.
    pub(super) fn new(db: &mut Db<'_>, options: Options) -> Result<Filter, CommandError> {
        db.work(SIZING_COST)?;
        Ok(Filter::of(options, 0, vec![Layer::sized(0, options.capacity, options.rate_of(0))]))
    }

    /// A filter whose bytes are all zero.
    fn of(options: Options, items: u64, layers: Vec<Layer>) -> Filter {
        let len = layers.last().map_or(0, Layer::end);
        let bytes = if len <= INLINE_BYTES_MAX { Bytes::Inline(vec![0; len]) } else { Bytes::Pieces(Pieces::zeros(len)) };
        Filter { options, items, layers, bytes, deadline_ms: None }
    }

    /// # Errors
    /// `Retry`, or the key holds another type.
    pub(crate) fn open(db: &mut Db<'_>, key: &[u8]) -> Result<Option<Filter>, CommandError> {
        let open = |head: &[u8], deadline_ms| Ok(Filter { deadline_ms: Some(deadline_ms), ..Filter::decode(head)? });
        db.see_collection(key, CollectionType::Bloom, open)?.transpose()
    }

    /// Stores it. A new filter replaces a value of any type.
    pub(crate) fn save(&self, db: &mut Db<'_>, key: &[u8]) -> Done {
        match self.deadline_ms {
            Some(deadline_ms) => db.save(key, CollectionType::Bloom, self.encode(), deadline_ms),
            None => db.set_collection(key, CollectionType::Bloom, self.encode(), 0),
        }
    }

    /// See `Audit`. Returns the corrected head.
    pub(crate) fn audit(mut self, db: &mut Db<'_>, audit: &mut Audit) -> Result<Vec<u8>, CommandError> {
        if let Bytes::Pieces(pieces) = &mut self.bytes {
            pieces.audit(db, audit)?;
        }
        Ok(self.encode())
    }

    pub(crate) fn decode(head: &[u8]) -> Result<Filter, CommandError> {
        let mut reader = body(head)?;
        let mut filter = Filter::read_description(&mut reader).map_err(|_| damaged())?;
        let len = filter.len();
        match &mut filter.bytes {
            Bytes::Inline(bytes) if reader.rest().len() == len => bytes.copy_from_slice(reader.rest()),
            Bytes::Inline(_) => return Err(damaged()),
            Bytes::Pieces(pieces) => *pieces = Some(Pieces::decode(reader)?).filter(|pieces| pieces.len() == len).ok_or_else(damaged)?,
        }
        Ok(filter)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut head = Vec::with_capacity(64);
        head.push(COUNTED_LAYOUT);
        self.put_description(&mut head);
        match &self.bytes {
            Bytes::Inline(bytes) => head.extend_from_slice(bytes),
            Bytes::Pieces(pieces) => pieces.encode(&mut head),
        }
        head
    }

    fn put_description(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.items.to_le_bytes());
        out.extend_from_slice(&self.options.rate.to_le_bytes());
        [self.options.capacity, self.options.expansion, self.layers.len() as u64].into_iter().for_each(|number| put_varint(out, number));
        for layer in &self.layers {
            out.extend([layer.hashes, layer.block_bytes.ilog2() as u8]);
            put_varint(out, layer.blocks as u64);
        }
    }

    fn read_description(reader: &mut Reader<'_>) -> Result<Filter, Malformed> {
        let require = |is_so: bool| if is_so { Ok(()) } else { Err(Malformed("an impossible filter")) };
        let items = reader.u64()?;
        let options = Options { rate: f64::from_le_bytes(reader.array()?), capacity: reader.varint()?, expansion: reader.varint()? };
        let count = reader.varint()?;
        require(options.rate > 0.0 && options.rate <= RATE_MAX && (1..=CAPACITY_MAX).contains(&options.capacity))?;
        require(options.expansion <= EXPANSION_MAX && (1..=if options.expansion == 0 { 1 } else { LAYERS_MAX as u64 }).contains(&count))?;
        let (mut layers, mut end, mut capacity) = (Vec::with_capacity(count as usize), 0_usize, 0);
        for at in 0..count as usize {
            let (hashes, block_bytes, blocks) = (reader.u8()?, 1 << reader.u8()?.min(16), reader.varint()? as usize);
            require(hashes > 0 && blocks > 0 && (BLOCK_BYTES_MIN..=BLOCK_BYTES_MAX).contains(&block_bytes))?;
            let layer = Layer { start: end.next_multiple_of(block_bytes), blocks, block_bytes, hashes };
            // The sub-filters before it are full, and it has a bit for each of its items.
            require(layer.end() <= BYTES_MAX && capacity <= items && options.capacity_of(at) / 8 <= layer.bytes() as u64)?;
            (end, capacity) = (layer.end(), capacity + options.capacity_of(at));
            layers.push(layer);
        }
        require(items <= capacity)?;
        Ok(Filter::of(options, items, layers))
    }

    /// All but its bytes, as it leaves a node.
    pub(crate) fn description(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        self.put_description(&mut out);
        out
    }

    /// The filter of a description, with zeros for its bytes. `write` fills them in.
    ///
    /// # Errors
    /// The description is not that of a filter of ours.
    pub(crate) fn described(description: &[u8]) -> Result<Filter, CommandError> {
        let mut reader = Reader::new(description.strip_prefix(MAGIC).ok_or(BAD_DATA)?);
        Filter::read_description(&mut reader).ok().filter(|_| reader.is_empty()).ok_or_else(|| BAD_DATA.into())
    }

    /// The number of its bytes, with the holes.
    pub(crate) fn len(&self) -> usize {
        self.layers.last().map_or(0, Layer::end)
    }

    pub(super) fn capacity(&self) -> u64 {
        (0..self.layers.len()).map(|layer| self.options.capacity_of(layer)).sum()
    }

    /// `None`: its bytes are inline.
    pub(crate) fn pieces(&self) -> Option<&Pieces> {
        if let Bytes::Pieces(pieces) = &self.bytes { Some(pieces) } else { None }
    }

    /// The same filter with nodes of its own.
    pub(super) fn copied(mut self, db: &mut Db<'_>) -> Result<Filter, CommandError> {
        if let Bytes::Pieces(pieces) = &mut self.bytes {
            *pieces = pieces.copied(db)?;
        }
        Ok(self)
    }

    /// As `Pieces::each`.
    pub(crate) fn each(&self, db: &mut Db<'_>, range: Range<usize>, show: &mut Show<'_>) -> Done {
        match &self.bytes {
            Bytes::Pieces(pieces) => pieces.each(db, range, show),
            Bytes::Inline(bytes) => match bytes.get(range.start..range.end.min(bytes.len())) {
                None | Some([]) => Ok(()),
                Some(part) => show(range.start, part).map(drop),
            },
        }
    }

    /// Overwrites bytes that lie before its end.
    pub(crate) fn write(&mut self, db: &mut Db<'_>, offset: usize, new: &[u8]) -> Done {
        match &mut self.bytes {
            Bytes::Pieces(pieces) => return pieces.write(db, offset, new),
            Bytes::Inline(bytes) => bytes[offset..offset + new.len()].copy_from_slice(new),
        }
        Ok(())
    }

    /// Whether the item may have been added.
    pub(super) fn contains(&self, db: &mut Db<'_>, item: Hashed) -> Result<bool, CommandError> {
        self.any_contains(db, &self.layers, item)
    }

    /// The later sub-filters have more items, so they are asked first.
    fn any_contains(&self, db: &mut Db<'_>, layers: &[Layer], item: Hashed) -> Result<bool, CommandError> {
        for layer in layers.iter().rev() {
            let has_bits = |block: &[u8]| layer.bits_of(item).all(|(at, mask)| block[at] & mask != 0);
            let block = layer.block_of(item)..layer.block_of(item) + layer.block_bytes;
            let is_there = match &self.bytes {
                Bytes::Inline(bytes) => db.work(1).map(|()| has_bits(&bytes[block]))?,
                Bytes::Pieces(pieces) => pieces.see(db, block, has_bits)?,
            };
            if is_there {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Adds an item, and returns whether it was new. The inner error says why the filter takes no more; nothing has changed then.
    pub(super) fn add(&mut self, db: &mut Db<'_>, item: Hashed) -> Result<Result<bool, &'static str>, CommandError> {
        let is_full = self.items == self.capacity();
        if self.any_contains(db, &self.layers[..self.layers.len() - usize::from(!is_full)], item)? {
            return Ok(Ok(false));
        }
        if is_full && let Err(why) = self.add_layer(db)? {
            return Ok(Err(why));
        }
        let layer = self.layers[self.layers.len() - 1];
        let set_bits = |block: &mut [u8]| {
            let mut is_new = false;
            for (at, mask) in layer.bits_of(item) {
                is_new |= block[at] & mask == 0;
                block[at] |= mask;
            }
            is_new
        };
        let (start, len) = (layer.block_of(item), layer.block_bytes);
        let is_new = match &mut self.bytes {
            Bytes::Inline(bytes) => db.work(1).map(|()| set_bits(&mut bytes[start..start + len]))?,
            Bytes::Pieces(pieces) => pieces.change(db, start, &mut [0; BLOCK_BYTES_MAX][..len], set_bits)?,
        };
        self.items += u64::from(is_new);
        Ok(Ok(is_new))
    }

    fn add_layer(&mut self, db: &mut Db<'_>) -> Result<Result<(), &'static str>, CommandError> {
        if self.options.expansion == 0 {
            return Ok(Err(FULL));
        }
        db.work(SIZING_COST)?;
        let count = self.layers.len();
        let layer = Layer::sized(self.len(), self.options.capacity_of(count), self.options.rate_of(count));
        if count == LAYERS_MAX || layer.end() > BYTES_MAX {
            return Ok(Err(TOO_LARGE));
        }
        match &mut self.bytes {
            Bytes::Pieces(pieces) => pieces.grow(layer.end()),
            Bytes::Inline(bytes) if layer.end() <= INLINE_BYTES_MAX => bytes.resize(layer.end(), 0),
            Bytes::Inline(bytes) => {
                let mut pieces = Pieces::zeros(layer.end());
                pieces.write(db, 0, bytes)?;
                self.bytes = Bytes::Pieces(pieces);
            }
        }
        self.layers.push(layer);
        Ok(Ok(()))
    }
}

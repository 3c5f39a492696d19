//! An archive in memory. A write may be lost, or only its reply. A read may fail.

use super::super::image::Image;
use ringkv_base::prng::Prng;
use ringkv_feed::archive::{Header, Log, Manifest, Segment, end_of_chain, outdated_bases, passes};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

const KEEP_MS: u64 = 2 * 86_400_000;

pub(super) struct Store {
    prng: RefCell<Prng>,
    pub(super) has_faults: Cell<bool>,
    segments: RefCell<BTreeMap<u64, Vec<u8>>>,
    bases: RefCell<Vec<(Manifest, Rc<Image>)>>,
}

impl Log for Store {
    fn segment_upto(&self, number: u64) -> Result<Option<Segment>, String> {
        if self.fails(300) {
            return Err("the store fails".to_owned());
        }
        Ok(self.read(number))
    }
}

impl Store {
    pub(super) fn new(seed: u64) -> Store {
        Store { prng: Prng::new(seed).into(), has_faults: Cell::new(false), segments: RefCell::default(), bases: RefCell::default() }
    }

    fn fails(&self, one_in: u64) -> bool {
        self.has_faults.get() && self.prng.borrow_mut().one_in(one_in)
    }

    fn read(&self, number: u64) -> Option<Segment> {
        self.segments.borrow().range(..=number).next_back().map(|(number, bytes)| Segment::decode(*number, bytes).expect("it is sound"))
    }

    pub(super) fn tail(&self) -> Header {
        self.read(u64::MAX).unwrap_or_default().header
    }

    /// False: its writer does not know whether it is stored.
    pub(super) fn append(&self, segment: &Segment) -> bool {
        !self.fails(10) && self.segments.borrow_mut().insert(segment.header.number, segment.encode()).is_none() && !self.fails(10)
    }

    /// Loses any segment but the last one, without which the archive would only look older.
    pub(super) fn lose_segment(&self) {
        let number = self.prng.borrow_mut().below(self.tail().number.max(1));
        self.segments.borrow_mut().remove(&number);
    }

    pub(super) fn bases(&self) -> Vec<Manifest> {
        self.bases.borrow().iter().map(|(base, _)| Manifest::decode(&base.encode()).expect("it is sound")).collect()
    }

    pub(super) fn image_of(&self, base: &Manifest) -> Rc<Image> {
        self.bases.borrow().iter().find(|(known, _)| known == base).expect("it is listed").1.clone()
    }

    /// Keeps a base if the log has its last change, and prunes.
    pub(super) fn complete(&self, base: Manifest, image: Image, now_ms: u64) {
        let last = end_of_chain(self, &base).ok().flatten().unwrap_or_default();
        if passes(self, base.segment..=last.number, base.point.id) == Ok(true) {
            self.bases.borrow_mut().push((base, Rc::new(image)));
            self.bases.borrow_mut().sort_by_key(|(base, _)| (base.segment, base.point.id));
            let outdated = outdated_bases(&self.bases(), now_ms, KEEP_MS);
            self.bases.borrow_mut().drain(..outdated);
            self.segments.borrow_mut().retain(|number, _| *number >= self.bases.borrow()[0].0.segment);
        }
    }
}

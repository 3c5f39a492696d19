//! Who wants to know whether a key is written to: transactions that watch it, and commands that have loaded its value.

use ringkv_base::checksum::hash64;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::record::SLOT_BITS;
use ringkv_command::db::{Space, Write};
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::ops::Range;
use std::rc::{Rc, Weak};

/// A flag that is raised when somebody writes to a key.
pub type Touched = Rc<Flag>;

#[derive(Default)]
pub struct Flag {
    is_raised: Cell<bool>,
    on_raise: Cell<Option<Box<dyn FnOnce()>>>,
}

impl Flag {
    pub fn get(&self) -> bool {
        self.is_raised.get()
    }

    pub fn raise(&self) {
        self.is_raised.set(true);
        if let Some(on_raise) = self.on_raise.take() {
            on_raise();
        }
    }

    /// Calls `tell` when the flag is raised, or now if it is. It may run in the midst of a commit, and must not use the database.
    pub fn on_raise(&self, tell: impl FnOnce() + 'static) {
        if self.get() { tell() } else { self.on_raise.set(Some(Box::new(tell))) }
    }
}

/// The number under which the key of a write is watched.
pub fn number_of(write: &Write) -> u64 {
    hash64(&write.key) ^ write.space as u64
}

/// The same for a node.
pub(crate) fn number_of_node(id: u64) -> u64 {
    hash64(&id.to_be_bytes()) ^ Space::Nodes as u64
}

/// The watched keys of a database. `watch` returns a flag, and a commit raises it with `touch`.
pub struct Watchers {
    flags: RefCell<Map<u64, Vec<Weak<Flag>>>>,
    /// Flags of keys that did not exist.
    absent: RefCell<Vec<Weak<Flag>>>,
}

impl Watchers {
    /// `seed` of the table, see `base::map`.
    pub fn new(seed: u64) -> Watchers {
        Watchers { flags: RefCell::new(Map::with_hasher(Seeded(seed))), absent: RefCell::default() }
    }

    /// A flag that is raised by the next write to a key.
    pub fn watch(&self, space: Space, key: &[u8]) -> Touched {
        let touched = Touched::default();
        let mut flags = self.flags.borrow_mut();
        add(flags.entry(hash64(key) ^ space as u64).or_default(), &touched);
        touched
    }

    /// This flag is of a key that does not exist: emptying the database does not change it.
    pub fn note_absent(&self, touched: &Touched) {
        add(&mut self.absent.borrow_mut(), touched);
    }

    /// Keys whose next write somebody will notice.
    pub fn count(&self) -> usize {
        self.flags.borrow().values().filter(|flags| flags.iter().any(|flag| flag.strong_count() > 0)).count()
    }

    /// These writes are stored.
    #[inline]
    pub(crate) fn touch(&self, writes: &[Write]) {
        if self.flags.borrow().is_empty() {
            return;
        }
        let mut all = self.flags.borrow_mut();
        for write in writes {
            all.remove(&number_of(write)).unwrap_or_default().iter().for_each(raise);
        }
    }

    /// The same for nodes.
    #[inline]
    pub(crate) fn touch_nodes(&self, ids: impl Iterator<Item = u64>) {
        if self.flags.borrow().is_empty() {
            return;
        }
        let mut all = self.flags.borrow_mut();
        for id in ids {
            all.remove(&number_of_node(id)).unwrap_or_default().iter().for_each(raise);
        }
    }

    /// The same for very many, by their numbers.
    pub(crate) fn touch_these(&self, written: &HashSet<u64>) {
        self.touch_where(|number| written.contains(&number));
    }

    /// The keys at these places may have another owner now.
    pub(crate) fn touch_places(&self, places: &Range<u64>) {
        self.touch_where(|number| places.contains(&(number >> SLOT_BITS)));
    }

    fn touch_where(&self, is_meant: impl Fn(u64) -> bool) {
        self.flags.borrow_mut().retain(|number, flags| {
            let is_written = is_meant(*number);
            flags.iter().filter(|_| is_written).for_each(raise);
            !is_written
        });
    }

    /// All keys that exist go.
    pub(crate) fn touch_existing(&self) {
        let absent: HashSet<*const Flag> = self.absent.borrow().iter().map(Weak::as_ptr).collect();
        self.flags.borrow_mut().retain(|_, flags| {
            flags.retain(|flag| {
                let is_absent = absent.contains(&flag.as_ptr());
                if !is_absent {
                    raise(flag);
                }
                is_absent
            });
            !flags.is_empty()
        });
    }

    /// Everything has changed.
    pub(crate) fn touch_all(&self) {
        self.flags.borrow_mut().drain().for_each(|(_, flags)| flags.iter().for_each(raise));
    }

    /// Forgets flags that nobody looks at any more.
    pub(crate) fn tidy(&self) {
        self.flags.borrow_mut().retain(|_, flags| {
            flags.retain(|flag| flag.strong_count() > 0);
            !flags.is_empty()
        });
    }
}

/// Dropped flags are removed only when the list is full, so that adding many takes linear time.
fn add(flags: &mut Vec<Weak<Flag>>, touched: &Touched) {
    if flags.len() == flags.capacity() {
        flags.retain(|flag| flag.strong_count() > 0);
        flags.reserve(flags.len());
    }
    flags.push(Rc::downgrade(touched));
}

fn raise(flag: &Weak<Flag>) {
    flag.upgrade().inspect(|flag| flag.raise());
}

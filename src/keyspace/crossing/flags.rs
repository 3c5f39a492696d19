//! Flags on keys of any partition, for WATCH and for blocked clients.
//!
//! A host sets a flag while the key is locked, and tells the client's core when the key is written or moves. That message comes before the
//! reply to any later read. So once EXEC has locked a watched key, its flag is right.

use super::Crossing;
use super::hints::Hints;
use super::messages::{Message, Read, Reply, Request, Wishes};
use super::transaction::{Stop, Transaction};
use crate::database::DatabasePart;
use crate::execution::watchers::Touched;
use crate::places::Part;
use ringkv_command::db::Space;
use ringkv_spread::locks::Mode;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

#[derive(Default)]
pub(super) struct Tables {
    /// The flags of this core's clients, each with the cores that have set it.
    own: RefCell<BTreeMap<u64, (Touched, BTreeSet<u16>)>>,
    /// The keys that are watched here, by the client's core and flag.
    hosted: RefCell<BTreeMap<(u16, u64), Vec<Touched>>>,
}

impl Tables {
    pub(super) fn raise(&self, flag: u64) {
        let touched = self.own.borrow().get(&flag).map(|(touched, _)| touched.clone());
        if let Some(touched) = touched {
            touched.raise();
        }
    }

    /// The connection to a host has ended, and with it the watches there.
    pub(super) fn raise_all_at(&self, host: u16) {
        let own =
            self.own.borrow().values().filter(|(_, hosts)| hosts.contains(&host)).map(|(touched, _)| touched.clone()).collect::<Vec<_>>();
        own.iter().for_each(|touched| touched.raise());
    }

    pub(super) fn unwatch_all_of(&self, core: u16) {
        self.hosted.borrow_mut().retain(|(of, _), _| *of != core);
    }

    pub(super) fn unwatch(&self, core: u16, flag: u64) {
        self.hosted.borrow_mut().remove(&(core, flag));
    }

    pub(super) fn note_host(&self, flag: u64, core: u16) {
        if let Some((_, hosts)) = self.own.borrow_mut().get_mut(&flag) {
            hosts.insert(core);
        }
    }
}

/// A flag for `Wishes::flag`. Dropping it ends the watch at all hosts.
pub struct Watch {
    crossing: Rc<Crossing>,
    pub flag: u64,
    pub touched: Touched,
}

impl Watch {
    /// Whether its only key was not written before this call. The host locks the key for a moment, and sends no value.
    pub async fn is_unchanged(&self, number: u8, key: &[u8]) -> Result<bool, Stop> {
        let (crossing, databases) = (&self.crossing, &self.crossing.databases);
        let Some(volume) = databases.volumes().of(number) else { return Ok(false) };
        let part = Part { partition: databases.map(volume).owner(key), volume };
        // Only the messages of one host keep their order.
        let is_host = crossing.flags.own.borrow()[&self.flag].1.iter().eq([&databases.core_of_partition(part.partition)]);
        let each_try = async |transaction: &mut Transaction| {
            if !is_host || self.touched.get() {
                return Ok(false);
            }
            let (owner, keys, wishes) = (transaction.owner, [key].into_iter().collect(), Wishes::default());
            let read = Read {
                owner,
                mode: Mode::Shared,
                is_patient: true,
                keys,
                nodes: Vec::new(),
                bytes_max: 0,
                wishes,
                hints: Hints::default(),
            };
            transaction.visit(part);
            Ok(matches!(crossing.ask(part, Request::Read(read)).await?, Reply::Values(_)) && !self.touched.get())
        };
        Transaction::new(crossing, Mode::Shared, Wishes::default()).repeat(each_try).await
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let (_, hosts) = self.crossing.flags.own.borrow_mut().remove(&self.flag).expect("a flag lives as long as its watch");
        hosts.into_iter().for_each(|core| self.crossing.tell(core, Message::Unwatch { flag: self.flag }));
    }
}

impl Crossing {
    pub fn new_watch(self: &Rc<Crossing>) -> Watch {
        let watch = Watch { crossing: self.clone(), flag: self.next_number(), touched: Touched::default() };
        self.flags.own.borrow_mut().insert(watch.flag, (watch.touched.clone(), BTreeSet::new()));
        watch
    }

    pub(super) fn watch_for(self: &Rc<Crossing>, core: u16, flag: u64, database: &DatabasePart, key: &[u8], is_absent: bool) {
        let (touched, crossing) = (database.watchers.watch(Space::Keys, key), Rc::downgrade(self));
        if is_absent {
            database.watchers.note_absent(&touched);
        }
        touched.on_raise(move || {
            if let Some(crossing) = crossing.upgrade() {
                crossing.tell(core, Message::Raise { flag });
            }
        });
        self.flags.hosted.borrow_mut().entry((core, flag)).or_default().push(touched);
    }
}

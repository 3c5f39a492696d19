//! Clients that block on the same keys of several partitions form a *herd*. Only the one that has waited longest watches the keys. When it
//! leaves, the next one tries. So a push wakes one worker, however many wait.

use crate::blocking::wait::Waiter;
use crate::blocking::wait::can_go_back;
use ringkv_command::table::{CommandSpec, How};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

/// The volume and the words that the members have in common.
type Name = (u8, Vec<Vec<u8>>);

#[derive(Default)]
pub(crate) struct Herds {
    /// The members by the order in which they came.
    all: RefCell<BTreeMap<Name, BTreeMap<u64, Weak<Waiter>>>>,
    last: Cell<u64>,
}

/// A client's place in a herd, until this is dropped.
pub(crate) struct Membership {
    herds: Rc<Herds>,
    name: Name,
    number: u64,
}

impl Herds {
    /// Adds a waiter, in the place that it `had` if that is in the same herd. Readers of streams form none: all of them get an entry.
    pub(crate) fn join(
        self: &Rc<Herds>,
        volume: u8,
        row: &CommandSpec,
        waiter: &Rc<Waiter>,
        had: Option<Membership>,
    ) -> Option<Membership> {
        let How::Wait(_, timeout) = row.how else { return None };
        let mut words: Vec<_> = waiter.args.args().iter().take(waiter.args.len() - usize::from(timeout == 0)).map(<[u8]>::to_vec).collect();
        // Libraries rotate their queues, to be fair to each.
        if timeout == 0 && can_go_back(row.action) {
            words[1..].sort();
        }
        let name = (volume, words);
        let member = had.filter(|had| had.name == name);
        let member = member.unwrap_or_else(|| Membership { herds: self.clone(), name, number: self.last.replace(self.last.get() + 1) });
        self.all.borrow_mut().entry(member.name.clone()).or_default().insert(member.number, Rc::downgrade(waiter));
        Some(member)
    }
}

impl Membership {
    pub(crate) fn is_first(&self) -> bool {
        self.herds.all.borrow()[&self.name].keys().next() == Some(&self.number)
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        let (was_first, mut all) = (self.is_first(), self.herds.all.borrow_mut());
        let members = all.get_mut(&self.name).expect("it is a member");
        members.remove(&self.number);
        match members.values().next() {
            // One without a waiter is trying already.
            Some(next) => next.upgrade().iter().filter(|_| was_first).for_each(|next| next.send_away()),
            None => drop(all.remove(&self.name)),
        }
    }
}

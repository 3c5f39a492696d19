//! Chooses the group that runs a job. Any group can run any command, so a wrong choice only costs time.
//!
//! A crossing command goes to the partition of a key that other commands have just used, because a coordinator frees its own locks at once
//! (X4), and commands at one coordinator share a commit. Otherwise a leader on this core saves a hop. Reads go to that leader even
//! if it has none of their keys, so that they all share their messages.

use crate::Redis;
use arrayvec::ArrayVec;
use ringkv_base::checksum::hash64;
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_keyspace::unattended::Forwarded;
use ringkv_peers::routing::RoutingTable;
use ringkv_spread::map::KeyMap;
use ringkv_wire::resp::Args;
use std::cell::RefCell;

/// So many keys are remembered, and so many of a command are looked at.
const RECENT: usize = 64;
const LOOKED_AT_MAX: usize = 16;
/// A key counts as contended after so many uses, and the count stops at twice that.
const CONTENDED_FROM: u8 = 4;

/// The keys of this core's last commands with several keys, by hash. Each use of another key in its place lowers a key's count.
pub(crate) struct Contended(RefCell<[(u64, u8); RECENT]>);

impl Default for Contended {
    fn default() -> Contended {
        Contended(RefCell::new([(0, 0); RECENT]))
    }
}

impl Contended {
    /// Counts a use, and says whether the key is contended.
    fn note(&self, key: &[u8]) -> bool {
        let hash = hash64(key);
        let (known, count) = &mut self.0.borrow_mut()[hash as usize % RECENT];
        if *count == 0 {
            *known = hash;
        }
        *count = if *known == hash { (*count + 1).min(2 * CONTENDED_FROM) } else { *count - 1 };
        *known == hash && *count >= CONTENDED_FROM
    }
}

/// The key of a simple command.
pub(crate) fn only_key<'a>(row: &CommandSpec, args: Args<'a>) -> Option<&'a [u8]> {
    let (first, last, _) = row.keys;
    let is_one = first == 1 && (last == 1 || last < 0 && args.len() as i64 + i64::from(last) == 1);
    args.get(1).filter(|_| is_one && matches!(row.how, How::Run(_)) && !row.has_flag(Flag::MovableKeys))
}

/// The group of commands that run as one.
pub(crate) struct Choice {
    pub group: GroupId,
    /// They name keys of other groups, too.
    pub is_crossing: bool,
}

impl Redis {
    pub fn group_for(&self, commands: &Forwarded) -> GroupId {
        let routing = self.lanes.as_ref().and_then(|lanes| lanes.watcher.routing());
        let unit = commands.unit_at(0).map(|at| (commands.rows[at], commands.program.step(at).args));
        self.choose(routing.as_ref().and_then(|routing| routing.map(commands.number)), unit).group
    }

    /// `map` is that of their database, if it is spread.
    pub(crate) fn choose<'a>(&self, map: Option<&KeyMap>, commands: impl Iterator<Item = (&'static CommandSpec, Args<'a>)>) -> Choice {
        let Some((map, lanes)) = map.zip(self.lanes.as_ref()) else { return Choice { group: FIRST, is_crossing: false } };
        let (mut keys, mut blocks, mut writes) = (ArrayVec::<_, LOOKED_AT_MAX>::new(), false, false);
        for (row, args) in commands.take(LOOKED_AT_MAX) {
            blocks |= matches!(row.how, How::Wait(..) | How::WaitIf(_));
            writes |= !row.has_flag(Flag::ReadOnly);
            row.for_each_key(args, |key| _ = keys.try_push(key));
        }
        // Mostly the first few keys decide, and the others are not hashed.
        let group_of_key = |key: &&[u8]| group_of(map.owner(key));
        let mut groups = keys.iter().map(group_of_key);
        let first = groups.next();
        let second = groups.find(|group| Some(*group) != first);
        let is_crossing = second.is_some();
        let group = if !is_crossing {
            first.or_else(|| RoutingTable::groups_of(map).into_iter().find(|group| lanes.watcher.of(*group).leader().is_some()))
        } else if blocks {
            // Workers that wait for the same keys meet at one leader, in whichever order they name them.
            keys.iter().min().map(group_of_key)
        } else if let Some(own) = (!writes).then(|| lanes.led_group_of(map)).flatten() {
            Some(own)
        } else {
            let contended = keys.iter().filter(|key| writes && self.contended.note(key)).min().map(group_of_key);
            contended.or_else(|| first.into_iter().chain(second).chain(groups).find(|group| lanes.leads(*group))).or(first)
        };
        Choice { group: group.unwrap_or(FIRST), is_crossing }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_key_stands_out_among_keys_that_come_once() {
        let contended = Contended::default();
        for round in 0..10_000 {
            assert!(!contended.note(format!("order:{round}").as_bytes()));
            assert!(contended.note(b"orders") || round < 10, "{round}");
        }
    }
}

//! Chooses the group that runs a job. Any group can run any command, so a wrong choice only costs time.
//!
//! A crossing command goes to the partition of a key that other commands have just used, because a coordinator frees its own locks at once
//! (X4), and commands at one coordinator share a commit. Otherwise it goes to a key of which it would fetch much. Otherwise a leader on
//! this core saves a hop. Reads go to that leader even if it has none of their keys, so that they all share their messages.

use crate::Redis;
use arrayvec::ArrayVec;
use ringkv_base::checksum::hash64;
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_command::table::{Action, CommandSpec, Flag, How, Server};
use ringkv_keyspace::execution::unattended::Forwarded;
use ringkv_peers::routing::RoutingTable;
use ringkv_spread::map::KeyMap;
use ringkv_wire::resp::Args;
use std::cell::{Cell, RefCell};

/// So many keys are remembered, and so many of a command are looked at.
const RECENT: usize = 64;
const LOOKED_AT_MAX: usize = 16;
/// A key counts as contended after so many uses, and the count stops at twice that.
const CONTENDED_FROM: u8 = 4;
/// All anchors are found anew after so many commands.
const ANCHORED_COMMANDS: u64 = 1 << 14;

/// The keys of this core's last commands with several keys, by hash. Each use of another key in its place lowers a key's count.
pub(crate) struct Contended {
    keys: RefCell<[RecentKey; RECENT]>,
    commands: Cell<u64>,
}

#[derive(Clone, Copy, Default)]
struct RecentKey {
    hash: u64,
    count: u8,
    /// The lowest hash among the contended keys that commands connect with this one, and the group of that key. All cores find the same
    /// anchor, so these commands share a coordinator instead of fighting for locks.
    anchor: Option<(u64, GroupId)>,
}

impl Default for Contended {
    fn default() -> Contended {
        Contended { keys: RefCell::new([RecentKey::default(); RECENT]), commands: Cell::new(0) }
    }
}

impl Contended {
    /// Counts a use of each key. Returns a group if one of them is contended.
    fn group_for(&self, keys: &[&[u8]], group_of_key: impl Fn(&[u8]) -> GroupId, is_led: impl Fn(GroupId) -> bool) -> Option<GroupId> {
        let (recent, mut contended) = (&mut *self.keys.borrow_mut(), ArrayVec::<_, LOOKED_AT_MAX>::new());
        if self.commands.replace(self.commands.get() + 1).is_multiple_of(ANCHORED_COMMANDS) {
            recent.iter_mut().for_each(|known| known.anchor = None);
        }
        for (hash, key) in keys.iter().map(|key| (hash64(key), key)) {
            let known = &mut recent[hash as usize % RECENT];
            if known.count == 0 {
                *known = RecentKey { hash, ..RecentKey::default() };
            }
            known.count = if known.hash == hash { (known.count + 1).min(2 * CONTENDED_FROM) } else { known.count - 1 };
            contended.extend((known.hash == hash && known.count >= CONTENDED_FROM).then_some((hash, key)));
        }
        let (lowest, key) = *contended.iter().min()?;
        let inherited = contended.iter().filter_map(|(hash, _)| recent[*hash as usize % RECENT].anchor).min();
        let anchor = inherited.filter(|(hash, group)| *hash < lowest && is_led(*group)).unwrap_or_else(|| (lowest, group_of_key(key)));
        for (hash, _) in contended {
            recent[hash as usize % RECENT].anchor = Some(anchor);
        }
        Some(anchor.1)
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
        let (mut keys, mut blocks, mut moves, mut writes) = (ArrayVec::<_, LOOKED_AT_MAX>::new(), false, false, false);
        for (row, args) in commands.take(LOOKED_AT_MAX) {
            blocks |= matches!(row.how, How::Wait(..) | How::WaitIf(_));
            writes |= !row.has_flag(Flag::ReadOnly);
            match row.how {
                How::Own(Server::Watch) => keys.extend(args.from(1).iter().take(keys.remaining_capacity())),
                _ => row.for_each_key(args, |key| _ = keys.try_push(key)),
            }
            moves |= row.action == Action::Blmove;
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
            if moves { first } else { keys.iter().min().map(group_of_key) }
        } else {
            let own = lanes.led_group_of(map);
            let is_led =
                |group| map.target().partitions().iter().any(|one| group_of(*one) == group) && lanes.watcher.of(group).leader().is_some();
            let contended = writes.then(|| self.port.contended.group_for(&keys, |key| group_of_key(&key), is_led)).flatten();
            let heavy = || self.leader_of(own?)?.crossing.heavy_keys.borrow_mut().heaviest(&keys).as_ref().map(group_of_key);
            let near =
                || own.filter(|_| !writes).or_else(|| first.into_iter().chain(second).chain(groups).find(|group| lanes.leads(*group)));
            contended.or_else(heavy).or_else(near).or(first)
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
            let group = contended.group_for(&[format!("order:{round}").as_bytes(), b"orders"], |key| key.len() as GroupId, |_| true);
            assert!(group == Some(6) || round < 10, "{round}");
        }
    }

    #[test]
    fn shared_keys_that_are_used_together_meet_at_one_group_while_that_has_a_leader() {
        let (contended, keys) = (Contended::default(), [&b"a"[..], b"bb", b"ccc", b"dddd", b"eeeee"]);
        let group_for = |keys: &[&[u8]], is_led| contended.group_for(keys, |key| key.len() as GroupId, |_| is_led);
        let groups: Vec<_> = keys.windows(2).cycle().take(100).map(|pair| group_for(pair, true)).collect();
        assert!(groups[99].is_some() && groups[50..].iter().all(|group| *group == groups[99]), "{groups:?}");
        assert!(keys.iter().all(|key| group_for(&[key], false) == Some(key.len() as GroupId)));
    }
}

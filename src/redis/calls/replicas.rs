//! Write levels above a majority. After the commit, a WAIT goes to each group that has keys of the write.

use crate::Redis;
use crate::jobs::lanes::{Lanes, Sent};
use crate::jobs::{Caller, Cancel, Job};
use ringkv_acl::NODE;
use ringkv_cluster::groups::GroupId;
use ringkv_cluster::quorum::majority;
use ringkv_command::table::find;
use ringkv_keyspace::execution::unattended::Forwarded;
use ringkv_wire::call::{Item, items};
use ringkv_wire::command::Level;
use ringkv_wire::resp::OwnedArgs;
use std::rc::Rc;

pub const TOO_FEW_REPLICAS: &str = "a majority has the write, but fewer replicas than its level asks for confirmed it in time";

/// How many followers of each group must have a write. It is empty if the commit is enough.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted(Vec<(GroupId, usize)>);

/// Waits for the followers to get all that was committed before it began. Dropping it ends the wait at the leaders.
pub struct Confirmation(Vec<(Rc<Sent>, usize)>);

impl Wanted {
    /// # Errors
    /// Too few replicas of a group are alive: how many are needed, and how many there are.
    pub fn of(redis: &Redis, level: Level, groups: impl FnOnce() -> Vec<GroupId>) -> Result<Wanted, (u16, u16)> {
        let (mut wanted, level) = (Wanted::default(), level.local());
        let first = match (level, redis.first_watcher()) {
            (Level::Exactly(count @ 2..), None) => return Err((count.into(), 1)),
            (Level::One | Level::Quorum, _) | (_, None) => return Ok(wanted),
            (_, Some(first)) => first,
        };
        for watcher in groups().into_iter().map(|group| first.of(group)) {
            let placement = watcher.nodes.placement().ok_or((1, 0))?;
            let all = placement.owners.len().min(placement.destination.len());
            let need = if let Level::Exactly(count) = level { count.into() } else { all };
            let alive = placement.holders().into_iter().filter(|node| !watcher.is_missing(*node)).count();
            // `all` also waits in a group of two: a follower shows a write only when it knows of the commit.
            if need > majority(all) || need == all {
                if alive < need {
                    return Err((need as u16, alive as u16));
                }
                wanted.0.extend((need > 1).then(|| (watcher.group(), need - 1)));
            }
        }
        Ok(wanted)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn confirm(&self, lanes: &Rc<Lanes>) -> Confirmation {
        let send = |&(group, followers): &(GroupId, usize)| {
            let (mut commands, words) = (Forwarded::default(), OwnedArgs::from_iter([b"wait", followers.to_string().as_bytes(), b"0"]));
            commands.push(find(b"wait").expect("the table has it"), words.args(), NODE);
            let caller = Caller { id: Caller::ONE_GROUP, user: NODE, ..Caller::default() };
            (lanes.send(group, Rc::new(Job::new(commands, caller))), followers)
        };
        Confirmation(self.0.iter().map(send).collect())
    }
}

impl Confirmation {
    /// False: a group has lost its leader for good, or has fewer followers by now.
    pub async fn wait(&self) -> bool {
        for (sent, followers) in &self.0 {
            sent.changed.until(|| sent.is_over()).await;
            let is_enough = |reply: &[u8]| matches!(items(reply).as_deref(), Ok([Item::Number(count)]) if *count >= *followers as i64);
            if !sent.shared_outcome().as_ref().is_ok_and(|answered| is_enough(&answered.replies.bytes)) {
                return false;
            }
        }
        true
    }
}

impl Drop for Confirmation {
    fn drop(&mut self) {
        for (sent, _) in self.0.iter().filter(|(sent, _)| !sent.is_over() && !sent.withdraw()) {
            sent.cancel(Cancel::Gone);
        }
    }
}

//! The change feed at the Redis port. The *first host* has the feed: core 0 of a single node, or the leader of a cluster's first group.
//!
//! | file | contents |
//! | --- | --- |
//! | `serve` | the first host runs the command `FEED` |
//! | `reads` | readers at the same position share one read |
//! | `stream` | the client's core turns pages into entries of `__feed__` |
//! | `reports` | what archivers and followers have reported |
//! | `monitor`, `overview` | the state for INFO, metrics and the status page |

pub(crate) mod monitor;
pub(crate) mod overview;
mod reads;
mod reports;
pub(crate) mod serve;
pub(crate) mod stream;

use crate::Redis;
use crate::cores::words::Question;
use crate::jobs::lanes::Lanes;
use crate::jobs::{Caller, Job, Unanswered};
use ringkv_acl::NODE;
use ringkv_cluster::groups::FIRST;
use ringkv_command::table::{CommandSpec, Flag, find};
use ringkv_feed::entry::STREAM;
use ringkv_feed::state::Role;
use ringkv_io::Class;
use ringkv_keyspace::execution::unattended::Forwarded;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::rc::Rc;
use std::sync::Arc;

pub(crate) const NO_ANSWER: &str = "TRYAGAIN the leader of the change feed did not answer";

/// The reply to `FEED`: a bulk string or an error. No bytes mean OK.
pub(crate) type FeedReply = Result<Arc<Vec<u8>>, String>;

/// One core's state.
#[derive(Default)]
pub(crate) struct Feed {
    reads: reads::Reads,
    monitor: monitor::Monitor,
    /// Each blocked reader holds a clone.
    pub blocked: Rc<()>,
}

impl Feed {
    pub(crate) fn blocked_count(&self) -> usize {
        Rc::strong_count(&self.blocked) - 1
    }
}

/// Whether a command reads `__feed__`, and so needs its client's session.
#[inline(always)]
pub(crate) fn reads_feed(row: &CommandSpec, args: Args<'_>) -> bool {
    row.has_flag(Flag::ReadsFeed) && names_feed(row, args)
}

#[inline(never)]
fn names_feed(row: &CommandSpec, args: Args<'_>) -> bool {
    args.iter().any(|word| word == STREAM) && row.key_places(args).iter().any(|at| &args[*at] == STREAM)
}

fn words_of(line: &str) -> Arc<OwnedArgs> {
    Arc::new(line.split(' ').map(str::as_bytes).collect())
}

impl Redis {
    /// Whether the feed is on, or this is a mirror. A node of a cluster learns it a moment late.
    pub fn has_feed(&self) -> bool {
        match self.first_watcher() {
            Some(watcher) => watcher.routing().is_some_and(|routing| routing.has_feed),
            None => self.shared.feed.role() != Role::Off,
        }
    }

    /// Whether this is a mirror or a fenced source. A node of a cluster learns it a moment late.
    pub fn is_read_only(&self) -> bool {
        match self.first_watcher() {
            Some(watcher) => watcher.routing().is_some_and(|routing| routing.is_read_only),
            None => !self.shared.feed.role().takes_writes(),
        }
    }

    /// Runs `FEED` at the first host. The caller has checked the rights, and may drop the future.
    async fn ask_feed(self: &Rc<Redis>, words: Arc<OwnedArgs>) -> FeedReply {
        if let Some(lanes) = &self.lanes {
            return ask_leader(lanes, words.args()).await;
        }
        // In its own task, an order is never left half done, and its commits give the calling job no deduplication record.
        let redis = self.clone();
        let asking = async move { redis.ask_core(0, Question::Feed(words)).await.ok()?.feed };
        self.common.io.spawn(Class::Foreground, asking).await.unwrap_or_else(|| Err(NO_ANSWER.to_owned()))
    }
}

/// Each form of `FEED` may run twice, so the lane sends the job to the next leader after a failover.
async fn ask_leader(lanes: &Rc<Lanes>, args: Args<'_>) -> FeedReply {
    let mut job = Job::new(Forwarded::default(), Caller { user: NODE, ..Caller::default() });
    job.commands.push(find(b"feed").expect("the table has it"), args, NODE);
    match lanes.send(FIRST, Rc::new(job)).outcome().await {
        Ok(answered) => parse_reply(answered.replies.bytes),
        Err(Unanswered::Refused(text)) => Err(text),
        Err(Unanswered::Unknown) => Err(NO_ANSWER.to_owned()),
    }
}

fn parse_reply(mut bytes: Vec<u8>) -> FeedReply {
    let line_end = bytes.iter().position(|byte| *byte == b'\n').ok_or(NO_ANSWER)?;
    if let Some(error) = bytes.strip_prefix(b"-") {
        return Err(String::from_utf8_lossy(error.trim_ascii_end()).into_owned());
    }
    bytes.drain(..=line_end);
    bytes.truncate(bytes.len().saturating_sub(2));
    Ok(Arc::new(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_command::table::words::row_of;

    #[test]
    fn only_a_key_names_the_feed() {
        let reads = |line| reads_feed(row_of(words_of(line).args()).unwrap(), words_of(line).args());
        assert!(["xread streams a __feed__ 0 0", "xrange __feed__ - +", "xinfo stream __feed__"].into_iter().all(reads));
        assert!(!["xread streams a __feed__", "xinfo consumers a __feed__", "get __feed__", "xrange __FEED__ - +"].into_iter().any(reads));
    }
}

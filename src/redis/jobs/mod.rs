//! Jobs: how the commands of a client reach the leader of a partition. The client's state stays with its connection.
//!
//! | file | contents |
//! | --- | --- |
//! | `frames` | what goes over a lane |
//! | `archived` | its bytes in rkyv |
//! | `lanes` | the sender: it finds the leader, and sends open jobs again after a failover |
//! | `sharing` | single commands of several clients go in one job |
//! | `gathering` | small jobs of several clients leave together |
//! | `waves`, `trial` | how long such a job waits for more writes |
//! | `serve`, `running` | the leader: jobs that run from memory, and those that must wait |
//! | `together` | crossing commands of several jobs share their locks and one commit |
//! | `watches`, `ready_pops` | WATCH, and blocking commands that need not block, straight from memory |
//! | `notes` | what the log keeps, so that each job runs once |
//! | `call_ids` | the same for a native client that repeats a write at another node |
//! | `clock` | the clock of the change feed travels with jobs and replies |
//! | `kept` | long replies, which the sender keeps in the place of the log |
//! | `offers` | nothing is popped for a blocked client before its node has answered |
//! | `fan_out` | a large reply for many blocked readers crosses a lane once |

mod archived;
pub mod call_ids;
mod clock;
mod fan_out;
mod frames;
pub(crate) mod gathering;
mod kept;
pub mod lanes;
mod notes;
pub(crate) mod offers;
mod ready_pops;
pub(crate) mod running;
pub mod serve;
pub(crate) mod sharing;
mod shortened;
mod together;
mod trial;
mod watches;
pub(crate) mod waves;

use crate::blocking::replies::Reply;
use offers::Offer;
use ringkv_acl::UserId;
use ringkv_base::time::Mono;
use ringkv_cluster::groups::{GroupId, group_of};
use ringkv_command::table::{CommandSpec, Flag, How, Server};
use ringkv_io::Boxed;
use ringkv_keyspace::execution::program::Program;
use ringkv_keyspace::execution::unattended::Forwarded;
use ringkv_keyspace::messages::forwarded::Replies;
use ringkv_runtime::flow::account::Lease;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::call_id::CallId;
use ringkv_wire::resp::Args;
use std::rc::Rc;

/// Commands that run in their order. A blocking command has a job of its own.
#[derive(Clone, Default)]
pub struct Job {
    pub commands: Forwarded,
    pub caller: Caller,
    /// The ids of native calls, each with the position of its reply. All name the same group.
    pub ids: Vec<(usize, CallId)>,
}

/// What a partition must know of the client.
#[derive(Clone, Copy, Debug, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Caller {
    pub id: u64,
    pub user: UserId,
    /// It has sent CLIENT TRACKING. The flag says whether it caches what these commands read.
    pub tracking: Option<bool>,
    /// For WATCH and EXEC: the name of its watch, and how many keys that has so far.
    pub watch: Option<(u64, usize)>,
    /// See `Port::Slots`.
    pub slots_node: Option<u64>,
    /// The command has blocked before, and times out after this long.
    pub left_ms: Option<u64>,
    /// A native call blocks no longer than this.
    pub patience_ms: Option<u64>,
}

impl Caller {
    /// The id in a shared job.
    const SEVERAL: u64 = u64::MAX;
    /// The same if each command names keys of several partitions. Those would share a batch anyway (`together`).
    const SEVERAL_CROSSING: u64 = u64::MAX - 1;
    /// The id in a WAIT that is only about the group that gets it.
    pub(crate) const ONE_GROUP: u64 = u64::MAX - 2;
}

/// The replies to the first commands of a job. The others have not run.
#[derive(Default)]
pub struct Answered {
    pub replies: Replies,
    /// How long those commands took that `Replies::times` does not name.
    pub shared_ns: u64,
    pub hits: u64,
    pub misses: u64,
    /// The client's connection ends behind the replies.
    pub closes: bool,
    /// A leader on the same core pays for the replies until the session has taken them.
    pub leases: Vec<Lease>,
}

/// Why a job has no replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// It has had no effect. This is the error reply.
    Refused(String),
    /// Nobody knows whether it has run.
    Unknown,
}

pub type Outcome = Result<Answered, Unanswered>;

/// Why a blocking job is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Cancel {
    Gone,
    /// CLIENT UNBLOCK.
    Timeout,
    Error,
}

impl Job {
    #[inline]
    pub fn new(commands: Forwarded, caller: Caller) -> Job {
        Job { commands, caller, ids: Vec::new() }
    }

    /// The group that has the records of its call ids. No other may run it.
    pub fn pinned_group(&self) -> Option<GroupId> {
        self.ids.first().map(|(_, id)| group_of(id.partition))
    }

    /// Whether each call id names the last reply of a unit, in order.
    fn are_ids_placed(&self) -> bool {
        self.ids.is_empty() || {
            let mut units = self.commands.units(0..self.commands.rows.len());
            self.ids.iter().all(|(position, _)| units.any(|unit| unit.end - 1 == *position))
        }
    }

    /// See `sharing`.
    fn is_shared(&self) -> bool {
        matches!(self.caller.id, Caller::SEVERAL | Caller::SEVERAL_CROSSING)
    }

    /// Whether its replies may be dropped for lack of memory. Then it runs again.
    pub(crate) fn may_repeat(&self) -> bool {
        self.caller.watch.is_none() && are_reads(&self.commands.rows)
    }

    /// Whether it may run twice.
    pub(crate) fn only_reads(&self) -> bool {
        self.commands.rows.iter().all(|row| row.has_flag(Flag::ReadOnly) || matches!(row.how, How::Own(Server::Info)))
    }
}

/// Whether commands and transactions only read keys.
fn are_reads(rows: &[&CommandSpec]) -> bool {
    rows.iter().all(|row| row.has_flag(Flag::ReadOnly) || matches!(row.how, How::Own(Server::Multi | Server::Exec)))
}

impl AsRef<Program> for Job {
    fn as_ref(&self) -> &Program {
        &self.commands.program
    }
}

/// The job that a client without a socket stands for.
pub(crate) trait JobOutput {
    /// See `Forwarded::sees_newest`.
    fn sees_newest(&self) -> bool;
    /// The longest reply for which the sender has room.
    fn allowance(&self) -> usize;
    /// Ends the job before the running command, whose reply of `bytes` exceeds that.
    fn give_back(&self, bytes: usize);
    /// Whether replies fill the sender's memory.
    fn is_congested(&self) -> bool;
    /// Appends a part of the next reply.
    fn give(&self, receipt: Receipt, bytes: &mut Vec<u8>);
    /// Notes the commands that are through. Call it in the turn of their last write.
    fn note_replies(&self);
    /// The same for a blocked command that is served.
    fn note_served(&self, reply: &[u8]);
    /// A command has written or is about to, and its reply is not known yet.
    fn note_doubt(&self);
    /// Passes on a `Cancel` that came before the command blocked.
    fn apply_cancel(&self);
    /// Whether the client is at another node, which answers offers.
    fn takes_offers(&self) -> bool;
    /// Asks that node for a sign of life. The job must still be blocked.
    fn offer(&self) -> Rc<Offer>;
    /// Sends the job's only reply, which has these bytes: see `fan_out`. False: it must be copied instead.
    fn send_shared(&self, reply: &Rc<Reply>, bytes: &[u8]) -> bool;
    /// Tells the sender again and again that the job blocks. The ids in `words` depend on `seen`. It returns when the job is served.
    fn keep_telling_wait<'a>(&'a self, seen: Receipt, until: Mono, words: Option<Args<'a>>) -> Boxed<'a, ()>;
    /// Sends bytes of an export or a streamed reply, and waits until the sender has taken them. False: the client has gone.
    fn send_piece(&self, bytes: Vec<u8>) -> Boxed<'_, bool>;
}

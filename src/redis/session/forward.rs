//! Sends one command or transaction to a partition as a job, where no database lies on the session's core. `scatter` does that for
//! pipelines.

use super::cut;
use super::dispatch::Dispatcher;
use super::gate::{GROWTH, NO_ROOM_IN_TIME, allowance};
use super::output::End;
use super::replica_port::reword_refusals;
use super::responder::Responder;
use crate::blocking::wait::can_go_back;
use crate::client::rights::as_it_came;
use crate::client::{ALL_NODES, About};
use crate::jobs::gathering::Departure;
use crate::jobs::lanes::{Lanes, Sent, Watching};
use crate::jobs::{Answered, Caller, Cancel, Job, Outcome, Unanswered};
use crate::partition::blocking::FOREVER;
use crate::partition::transaction::{ABORTED, CHECKED_BYTES, NO_MULTI, free_program};
use crate::server::info::{ask_info_of_node, in_cluster_mode, sections_of_data};
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_command::db::{CommandError, Done};
use ringkv_command::table::words::row_of;
use ringkv_command::table::{Action, CommandSpec, How, Server};
use ringkv_io::executor::signal::{Either, either, race};
use ringkv_io::within;
use ringkv_keyspace::crossing::commands::number_of;
use ringkv_keyspace::execution::program::{Program, Step};
use ringkv_keyspace::execution::run::{CLUSTER_DOWN, is_nothing};
use ringkv_keyspace::execution::watchers::Touched;
use ringkv_keyspace::figures::Count;
use ringkv_keyspace::messages::forwarded::{Replies, TAKES_PIECES};
use ringkv_peers::masters::replica_id;
use ringkv_runtime::flow::account::Lease;
use ringkv_runtime::flow::overdraft::NO_MEMORY;
use ringkv_runtime::refusals::Reason;
use ringkv_wire::reply::reply_len;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::rc::Rc;
use std::time::Duration;

/// A group that has ended gives jobs back. They are sent again so often, with this pause, while news of the maps is on its way.
const RETURNS_MAX: usize = 500;
const RETURN_PAUSE: Duration = Duration::from_millis(20);
pub(super) const RETURNED: &str = "TRYAGAIN the partition of this command has ended, and this node does not know the new one yet";
/// The leader ends a blocking native call at its deadline. The reply may take this long on top.
const WAY_BACK: Duration = Duration::from_secs(1);

/// Where a command runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Connection,
    /// Any partition of the database can run it.
    Partition,
    /// It is about settings, scripts, functions or all databases.
    FirstGroup,
}

pub(super) fn place_of(row: &CommandSpec, args: Args<'_>) -> Place {
    use Server::*;
    match row.how {
        How::Own(Dbsize | Flushall | Flushdb | Keys | Migrate | NativeScan | Randomkey | Scan | Watch) => Place::Partition,
        How::Own(Debug) if args.is(1, "object") => Place::Partition,
        How::Own(Database | Function | Save | Script | Swapdb | Wait | Waitaof) => Place::FirstGroup,
        How::Own(Config) if args.is(1, "rewrite") || args.is(1, "set") && !(args.len() == 4 && args.is(2, "requirepass")) => {
            Place::FirstGroup
        }
        How::Own(Debug) if args.is(1, "reload") || args.is(1, "loadaof") => Place::FirstGroup,
        How::Own(Memory) if args.is(1, "stats") => Place::FirstGroup,
        How::Own(_) => Place::Connection,
        _ => Place::Partition,
    }
}

impl Responder {
    pub(super) fn lanes(&self) -> Rc<Lanes> {
        self.redis.lanes.clone().expect("the databases lie elsewhere")
    }

    /// What a leader is told of a client at this node's replica port.
    fn replica_id(&self, node: u64) -> u64 {
        if node == ALL_NODES { ALL_NODES } else { replica_id(node) }
    }

    pub(super) fn caller(&self) -> Caller {
        let about = self.client.about.borrow();
        Caller {
            id: about.id,
            user: about.user,
            tracking: about.tracking.is_some().then(|| self.client.keeps_reads()),
            slots_node: about.port.slots_node().map(|node| if about.is_at_replica_port { self.replica_id(node) } else { node }),
            patience_ms: self.deadline.map(|deadline| deadline.since(self.redis.common.io.now()).as_millis() as u64),
            ..Caller::default()
        }
    }

    /// A job with commands that the session has made itself.
    pub(super) fn job_of(&self, commands: &[&[&[u8]]]) -> Job {
        let mut job = Job::new(self.job(), self.caller());
        commands.iter().for_each(|words| push_words(&mut job, words));
        job
    }

    /// Takes what a leader has sent beside its replies.
    pub(super) fn take_answered(&mut self, answered: Answered) -> Replies {
        self.note_answered(&answered);
        answered.replies
    }

    pub(super) fn note_answered(&mut self, answered: &Answered) {
        self.redis.figures.add(Count::Hits, answered.hits);
        self.redis.figures.add(Count::Misses, answered.misses);
        if answered.closes {
            self.output.end = Some(End::Done);
        }
    }

    /// Answers a command that no leader has answered.
    pub(super) fn say_unanswered(&mut self, why: &Unanswered) {
        // An error would say that the command has not happened.
        let Unanswered::Refused(text) = why else { return self.output.end = Some(End::Done) };
        self.output.answer().error(text);
        self.note_refusal();
    }

    /// Counts a refusal. A client whose whole database has no leader is disconnected, because it may find one through another node.
    fn note_refusal(&mut self) {
        self.redis.common.stats.refusals.add(Reason::NoLeader);
        let About { database, reads_anywhere, port, .. } = *self.client.about.borrow();
        if !reads_anywhere
            && !port.is_for_cluster_clients()
            && self.lanes().watcher.routing().is_none_or(|routing| routing.map(database).is_none())
        {
            self.output.end.get_or_insert(End::Refused);
        }
    }
}

fn push_words(job: &mut Job, words: &[&[u8]]) {
    let words: OwnedArgs = words.iter().copied().collect();
    job.commands.push(row_of(words.args()).expect("the command exists"), words.args(), job.caller.user);
}

impl Dispatcher {
    /// Call it before the client gets a leader's reply. After READONLY, no later read may be older than that.
    #[inline]
    pub(super) fn note_leader_reply<'a>(&self, row: &CommandSpec, args: impl FnOnce() -> Args<'a>) {
        let About { reads_anywhere, database, .. } = *self.client.about.borrow();
        if reads_anywhere {
            self.redis.channels.exposure.of_reply(database, row, args());
        }
    }

    /// Waits until some partition has a leader. Otherwise it refuses the command, so that clients and balancers choose another node.
    pub(super) async fn admit(&mut self, row: &CommandSpec) -> bool {
        let (watcher, io) = (self.responder.lanes().watcher.clone(), self.redis.common.io.clone());
        if !watcher.has_any_leader() {
            self.responder.output.give();
            within(&io, self.responder.deadline.unwrap_or(FOREVER), watcher.find_any()).await;
        }
        // Only EXEC is refused, or the rest of a transaction could run without its beginning.
        let is_transaction = self.transaction.is_open() || matches!(row.how, How::Own(Server::Multi | Server::Watch | Server::Unwatch));
        if !self.is_admitted() && !is_transaction {
            self.refuse(&format!("{CLUSTER_DOWN}{}", watcher.trouble()));
            self.responder.note_refusal();
            return false;
        }
        true
    }

    /// Whether a command tests the node. Where some keys need no leader, a client must be able to get to them.
    pub(super) fn is_tested(&self, row: &CommandSpec) -> bool {
        let needs_leader =
            self.access.slots_node.is_none() && !self.redis.common.node.redis().has_merging() && !self.client.about.borrow().reads_anywhere;
        needs_leader && matches!(row.how, How::Own(Server::Ping | Server::Echo))
    }

    /// A node that is in trouble takes no new clients.
    pub(super) fn is_admitted(&mut self) -> bool {
        let Some(lanes) = &self.redis.lanes else { return true };
        self.access.is_admitted = self.access.is_admitted || lanes.watcher.nodes.why_refused().is_none();
        self.access.is_admitted && lanes.watcher.has_any_leader()
    }

    /// Runs a command at a partition.
    pub(super) async fn forward(&mut self, row: &'static CommandSpec, args: Args<'_>) {
        let mut job = self.responder.job_of(&[]);
        job.commands.push(row, args, job.caller.user);
        let mut group = (place_of(row, args) == Place::FirstGroup).then_some(FIRST);
        if matches!(row.how, How::Own(Server::Watch)) {
            // All watched keys are known at one leader, which also runs EXEC.
            let begin = || self.responder.lanes().watch(self.redis.group_for(&job.commands));
            let watching = self.transaction.watching.get_or_insert_with(begin);
            (group, job.caller.watch) = (Some(watching.group), Some((watching.name, watching.keys)));
            watching.keys += args.len() - 1;
            self.client.tally.watched.borrow_mut().resize(watching.keys, Touched::default());
        }
        if let Some(replies) = self.run_job(job, group).await {
            self.responder.take_replies(replies.bytes);
        }
    }

    /// EXEC.
    async fn forward_exec(&mut self) {
        let Some(mut queue) = self.transaction.queue.take() else { return self.answer().error(NO_MULTI) };
        let (mut program, watching) = (Rc::new(std::mem::take(&mut queue.program)), self.transaction.watching.take());
        if self.transaction.end(&mut self.responder, (&queue, &program), false) {
            self.forward_transaction(&mut program, watching).await;
        }
        free_program(&self.redis, program);
    }

    /// Commands about the connection or the node run after the commit.
    async fn forward_transaction(&mut self, program: &mut Rc<Program>, watching: Option<Watching>) {
        // The job is a second copy of the commands.
        if program.word_bytes() > CHECKED_BYTES && !Box::pin(self.has_memory_for(program.word_bytes())).await {
            return self.answer().error(&format!("{ABORTED}{NO_MEMORY}"));
        }
        let mut job = self.responder.job_of(&[&[b"multi"]]);
        job.caller.watch = watching.as_ref().map(|watching| (watching.name, watching.keys));
        let (mut group, mut left, mut selected) = (watching.as_ref().map(|watching| watching.group), Vec::new(), None);
        group = group.or(self.responder.call_id.as_ref().map(|id| group_of(id.partition)));
        for (at, Step { args, .. }) in program.steps(0..program.len()).enumerate() {
            let (row, words) = as_it_came(args).expect("only known commands are queued");
            let goes = match (row.how, place_of(row, args)) {
                (How::Own(Server::Select | Server::Publish | Server::Spublish), _) | (_, Place::Partition) => true,
                (How::Own(Server::Wait | Server::Waitaof), _) | (_, Place::Connection) => false,
                (_, Place::FirstGroup) => *group.get_or_insert(FIRST) == FIRST,
            };
            if matches!(row.how, How::Own(Server::Select)) {
                selected = number_of(&args[1]).ok().or(selected);
            }
            if goes {
                job.commands.push(row, words.args(), job.caller.user)
            } else {
                left.push((at, row, args.to_owned()))
            }
            self.client.take_turns(1).await;
        }
        let count = program.len();
        free_program(&self.redis, std::mem::take(program));
        push_words(&mut job, &[b"exec"]);
        let Some(Replies { bytes, .. }) = self.run_job(job, group).await else { return };
        let has_run = bytes.starts_with(b"*") && !is_nothing(&bytes);
        if let Some(mut watching) = watching.filter(|_| has_run) {
            // The leader has ended the watch.
            watching.keys = 0;
        }
        if let Some(number) = selected.filter(|_| has_run) {
            self.go_to(number);
        }
        if left.is_empty() || !has_run {
            return self.responder.take_replies(bytes);
        }
        self.answer().array(count);
        let (mut rest, mut next) = (bytes.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default(), 0);
        for (at, row, args) in left {
            for _ in std::mem::replace(&mut next, at + 1)..at {
                self.responder.add_replies(rest.split_off(..reply_len(rest).unwrap_or(0)).unwrap_or_default());
            }
            if let How::Own(what) = row.how
                && let Some(text) = Box::pin(self.own(what, row, args.args())).await.err().and_then(|error| error.text())
            {
                self.answer().error(&text);
            }
        }
        self.responder.add_replies(rest);
    }

    /// INFO.
    pub(super) async fn info_of_node(&mut self, sections: Args<'_>) {
        let words: Vec<&[u8]> = [&b"info"[..]].into_iter().chain(sections_of_data(sections)).collect();
        let mut of_data = Vec::new();
        if words.len() > 1 {
            let mut job = self.responder.job_of(&[&words]);
            job.commands.is_resp3 = false;
            of_data = self.outcome_with(&mut Rc::new(job), Some(FIRST), None).await.unwrap_or_default().replies.bytes;
        }
        let of_data = String::from_utf8_lossy(&of_data);
        let text = ask_info_of_node(&self.redis, sections, of_data.split_once('\n').unwrap_or_default().1).await;
        let text = if self.access.is_at_replica_port { self.info_as_replica(&text).await } else { text };
        let is_cluster = self.client.about.borrow().port.is_for_cluster_clients();
        self.answer().text(&if is_cluster { in_cluster_mode(&text) } else { text });
    }

    /// Runs a command about the server that needs a partition. False: it needs none.
    pub(super) async fn forward_own(&mut self, what: Server, row: &'static CommandSpec, args: Args<'_>) -> bool {
        match what {
            Server::Exec => self.forward_exec().await,
            _ if self.access.is_merging() || self.access.shows_slots => return false,
            Server::Cut => {
                if let Err(CommandError::Reply(text)) = self.forward_cut(row, args).await {
                    self.answer().error(&text);
                }
            }
            Server::Cluster if matches!(row.action, Action::Readonly | Action::Readwrite) => {
                self.client.about.borrow_mut().set_readonly(row.action == Action::Readonly);
                self.answer().ok();
            }
            Server::Info => self.info_of_node(args.from(1)).await,
            Server::Role if self.access.is_at_replica_port => self.role_as_replica().await,
            Server::Replication if args.is(0, "sync") && self.responder.deadline.is_none() => {
                if let Some(replies) = self.run_job(self.responder.job_of(&[&self.responder.export.words(), &[b"sync"]]), Some(FIRST)).await
                {
                    self.responder.add_replies(replies.get(1).unwrap_or_default());
                }
            }
            _ if place_of(row, args) != Place::Connection => self.forward(row, args).await,
            _ => return false,
        }
        true
    }

    async fn forward_cut(&mut self, row: &'static CommandSpec, args: Args<'_>) -> Done {
        self.responder.output.give();
        let (group, mut job) = (cut::group_for(&self.responder.lanes().watcher, args)?, self.responder.job_of(&[]));
        job.commands.push(row, args, job.caller.user);
        if let Some(replies) = self.run_job(job, Some(group)).await {
            self.responder.take_replies(replies.bytes);
        }
        Ok(())
    }

    /// Runs a job at a group, or where its keys lie. None: the client has its error, or the session ends.
    pub(super) async fn run_job(&mut self, mut job: Job, group: Option<GroupId>) -> Option<Replies> {
        self.responder.deliver_published().await;
        let former_rows = self.make_scripts_read_only(&mut job);
        job.ids.extend(self.responder.call_id.take().map(|id| (job.commands.rows.len() - 1, *id)));
        let mut job = Rc::new(job);
        let outcome = self.outcome_with(&mut job, group, None).await;
        let answered = outcome.inspect_err(|why| self.responder.say_unanswered(why)).ok()?;
        for (at, row) in job.commands.rows.iter().enumerate() {
            self.note_leader_reply(row, || job.commands.program.step(at).args);
        }
        self.client.meter.add(Duration::from_nanos(answered.shared_ns + answered.replies.times.iter().map(|(_, ns)| ns).sum::<u64>()));
        let mut replies = self.responder.take_answered(answered);
        if let Some(rows) = former_rows {
            reword_refusals(&rows, &mut replies);
        }
        Some(replies)
    }

    /// An answer has at least one reply. The replies are paid for until the next `Output::give`. `reserved` is room for them.
    pub(super) async fn outcome_with(&mut self, job: &mut Rc<Job>, mut wished: Option<GroupId>, mut reserved: Option<Lease>) -> Outcome {
        let (lanes, io) = (self.responder.lanes(), self.redis.common.io.clone());
        let row = *job.commands.rows.last().expect("a job has a command");
        if can_go_back(row.action) && self.client.conn.has_ended() {
            return Err(Unanswered::Unknown);
        }
        let way_back = if matches!(row.how, How::Wait(..) | How::WaitIf(_)) { WAY_BACK } else { Duration::ZERO };
        let until = self.responder.deadline.map_or(FOREVER, |deadline| deadline.plus(way_back));
        let no_room = || Unanswered::Refused(NO_ROOM_IN_TIME.to_owned());
        let is_about_keys = !matches!(row.how, How::Own(what) if !matches!(what, Server::Watch | Server::Exec));
        for _ in 0..RETURNS_MAX {
            let group = job.pinned_group().or(wished.take()).unwrap_or_else(|| self.redis.group_for(&job.commands));
            let is_streamed = |lease: &Lease| job.commands.rows.len() == 1 && self.responder.asks_for_pieces(row, lease.bytes());
            let covered = reserved.as_ref().map(|lease| if is_streamed(lease) { TAKES_PIECES } else { GROWTH * lease.bytes() });
            Rc::make_mut(job).commands.allowance = allowance(&self.redis.common.admit, job.may_repeat()).max(covered);
            let may_wait = is_about_keys && until == FOREVER && reserved.is_none();
            let departure = if may_wait { lanes.departure_of(&mut self.writer, [&job.commands]) } else { Departure::AtOnce };
            let sent = lanes.send_at(departure, group, job.clone());
            self.client.conn.begin_request();
            let outcome = if covered == Some(TAKES_PIECES) {
                Some(Box::pin(self.responder.relay(sent.clone(), &mut reserved)).await)
            } else {
                within(&io, until, self.attend(row, group, &sent, &mut reserved)).await
            };
            self.client.conn.end_request();
            lanes.on_reply(&mut self.writer, departure, &sent);
            match outcome {
                Some(Ok(Answered { replies: Replies { ends, wanted: wanted @ 1.., .. }, .. })) if ends.is_empty() => {
                    drop(reserved);
                    reserved = Some(Box::pin(self.responder.reserve(wanted)).await.ok_or_else(no_room)?);
                    wished = Some(group);
                }
                Some(Ok(answered)) if answered.replies.ends.is_empty() => {
                    if io.now() >= until || job.pinned_group().is_some() && lanes.watcher.of(group).is_ending() {
                        break;
                    }
                    io.sleep(RETURN_PAUSE).await;
                }
                Some(Ok(answered)) => {
                    let bytes = answered.replies.bytes.len();
                    if self.responder.output.settle(bytes, reserved.take(), || job.may_repeat()) {
                        return Ok(answered);
                    }
                    drop(self.responder.take_answered(answered));
                    reserved = Some(Box::pin(self.responder.reserve(bytes)).await.ok_or_else(no_room)?);
                    wished = Some(group);
                }
                Some(outcome) => return outcome,
                None if sent.withdraw() => return Err(Unanswered::Refused(format!("{CLUSTER_DOWN}{}", lanes.watcher.of(group).trouble()))),
                None => {
                    sent.cancel(Cancel::Gone);
                    return Err(Unanswered::Unknown);
                }
            }
            *job = sent.job(io.now());
        }
        Err(Unanswered::Refused(RETURNED.to_owned()))
    }

    /// Waits for a job. If it may block, this also watches the client.
    async fn attend(&mut self, row: &CommandSpec, group: GroupId, sent: &Sent, reserved: &mut Option<Lease>) -> Outcome {
        let takes = matches!(row.how, How::Wait(..) | How::WaitIf(_));
        if !takes && !matches!(row.how, How::Own(Server::Wait | Server::Waitaof | Server::Replication)) {
            return sent.outcome().await;
        }
        let (redis, client, watcher) = (self.redis.clone(), self.client.clone(), self.responder.lanes().watcher.of(group));
        let (mut is_gone, mut is_recalled) = (false, false);
        client.unblocked.set(None);
        self.responder.output.give();
        while !sent.is_over() && !is_gone {
            if let Some(piece) = sent.take_piece() {
                is_gone = super::stream::send(&mut self.responder, piece).await.is_err();
                if is_gone {
                    client.cut();
                }
                continue;
            }
            if takes && sent.has_blocked() && !client.is_waiting.replace(true) {
                *reserved = None;
                self.responder.output.end_answer(false);
                self.responder.output.give();
            }
            if let Some(is_error) = client.unblocked.take() {
                is_recalled = false;
                sent.cancel(if is_error { Cancel::Error } else { Cancel::Timeout });
            } else if takes && watcher.is_ending() && !std::mem::replace(&mut is_recalled, true) {
                sent.cancel(Cancel::Error);
            }
            let told = race(sent.changed.wait(), client.woken.wait());
            let gone =
                race(self.blocking.behind.take_in(&redis.common, &client.conn), client.conn.drained.until(|| client.conn.closed.get()));
            is_gone = matches!(either(told, gone).await, Either::Other(()));
        }
        if client.is_waiting.take() {
            client.asked.set(redis.common.io.now());
            client.begin_answer();
        }
        if is_gone {
            sent.cancel(Cancel::Gone);
        }
        let mut outcome = sent.outcome().await;
        if takes && let Ok(answered) = &mut outcome {
            self.responder.share_leader_reply(&mut answered.replies, sent.take_shared());
        }
        outcome
            .map(|answered| if is_recalled && answered.replies.bytes.starts_with(b"-UNBLOCKED") { Answered::default() } else { answered })
    }
}

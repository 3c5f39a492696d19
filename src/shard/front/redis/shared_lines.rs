//! The lines over which all clients of a core send their single-key commands to a partition of a spread database.
//!
//! The leader sees one client with a deep pipeline, and writes one note for each round (`redis::upstream`). Reads have lines of their
//! own, so they do not wait for commits. The leader ends a round at the first command that would have to wait for a lock, or whose key has
//! moved. The rest is sent again. If such a command is the first of a round, it is *handed back* with the rest of its client's commands.
//!
//! The native requests for strict namespaces take these lines too. They have no line of their own, so some lines are kept for those that
//! are handed back.

use crate::front::redis::upstream::{Event, Stranded, Upstream};
use ringkv_base::limits::ROUND_BYTES_MAX;
use ringkv_cluster::groups::GroupId;
use ringkv_io::Class;
use ringkv_io::signal::Signal;
use ringkv_peers::stream::Stream;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::flow::budget::Budget;
use ringkv_wire::relay::{Introduction, SessionState, Sharing};
use ringkv_wire::reply::reply_len;
use ringkv_wire::resp::{Answer, Args};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// A line ends after this long without a command.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// A job is handed back once its answers have this many bytes, so its client must read them first.
pub(super) const JOB_ANSWER_BYTES_MAX: usize = 1 << 20;
/// The jobs in one round of a line that is not `Shared`.
const OWN_JOBS_MAX: usize = 4;
/// The lines of a core to one replica, for reads at `one`.
const REPLICA_LINES_MAX: usize = 4;

/// What a line is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LineUse {
    Shared(Sharing),
    /// The leader runs any command, as for a client of its own. The number tells such lines apart.
    Own(u32),
    /// The same, and a blocking command answers at once.
    Impatient,
}

/// Clients share a line if they agree in all of this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LineKey {
    pub group: GroupId,
    pub used: LineUse,
    pub database: u8,
    pub is_resp3: bool,
    pub user: u64,
}

/// Why a job is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The requests without an answer, if any, have not run. They are for the client's own line.
    Returned,
    /// They have not run, and get this error.
    Refused(String),
    /// Nobody knows whether they have run.
    Unknown,
}

/// Requests or answers, one after the other.
#[derive(Default)]
pub(crate) struct Messages {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Messages {
    pub(crate) fn new(ends: Vec<usize>, bytes: Vec<u8>) -> Messages {
        Messages { bytes, ends }
    }

    pub(crate) fn of_commands<'a>(commands: impl Iterator<Item = Args<'a>> + Clone) -> Messages {
        let bytes = commands.clone().map(|args| args.span_bytes() + 12 * args.len()).sum();
        let mut all = Messages::new(Vec::with_capacity(commands.size_hint().0), Vec::with_capacity(bytes));
        for args in commands {
            let mut request = Answer { out: &mut all.bytes, is_resp3: false };
            request.array(args.len());
            args.iter().for_each(|word| request.bulk(word));
            all.ends.push(all.bytes.len());
        }
        all
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).filter_map(|at| self.get(at))
    }

    pub(crate) fn push(&mut self, message: &[u8]) {
        self.bytes.extend_from_slice(message);
        self.ends.push(self.bytes.len());
    }

    fn start_of(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before])
    }

    pub(crate) fn get(&self, at: usize) -> Option<&[u8]> {
        let end = *self.ends.get(at)?;
        Some(&self.bytes[self.start_of(at)..end])
    }
}

/// Requests of one client for one line, which run in their order.
pub(crate) struct Job {
    pub requests: Messages,
    pub answers: RefCell<Messages>,
    outcome: RefCell<Option<Outcome>>,
    ended: Signal,
    /// A leader may have got its requests.
    is_sent: Cell<bool>,
}

impl Job {
    fn unanswered(&self) -> &[u8] {
        &self.requests.bytes[self.requests.start_of(self.answers.borrow().ends.len())..]
    }

    fn end(&self, outcome: Outcome) {
        self.outcome.replace(Some(outcome));
        self.ended.raise();
    }

    /// Ends it, unless it may have begun.
    pub(crate) fn withdraw(&self) -> bool {
        if !self.is_sent.get() {
            self.end(Outcome::Returned);
        }
        !self.is_sent.get()
    }

    pub(crate) async fn outcome(&self) -> Outcome {
        self.ended.until(|| self.outcome.borrow().is_some()).await;
        self.outcome.borrow().clone().expect("it has ended")
    }

    /// Takes its answers from the front. Returns whether it has all of them now.
    fn take_answers(&self, bytes: &mut &[u8]) -> bool {
        let mut answers = self.answers.borrow_mut();
        while answers.ends.len() < self.requests.ends.len()
            && let Some(len) = reply_len(bytes)
        {
            answers.push(bytes.split_off(..len).expect("the reply is whole"));
        }
        answers.ends.len() == self.requests.ends.len()
    }
}

/// Each client has at most one job on a line.
#[derive(Default)]
struct Lane {
    jobs: RefCell<VecDeque<Rc<Job>>>,
    work: Signal,
    /// The last round of reads was lost.
    has_failed: Cell<bool>,
}

/// The shared lines of a core.
#[derive(Default)]
pub(crate) struct SharedLines {
    lines: RefCell<BTreeMap<LineKey, Rc<Lane>>>,
    /// By group and node.
    to_replicas: RefCell<BTreeMap<(GroupId, u64), Rc<Pool>>>,
    /// How many were sent so far.
    pub requests: Cell<u64>,
}

/// The lines to one replica: see `nearest`. Each takes one question at a time.
pub(crate) struct Pool {
    pub turns: Rc<Budget>,
    pub idle: RefCell<Vec<Stream>>,
}

impl SharedLines {
    pub(crate) fn to_replica(&self, group: GroupId, node: u64) -> Rc<Pool> {
        let new = || Rc::new(Pool { turns: Budget::new(REPLICA_LINES_MAX), idle: RefCell::default() });
        self.to_replicas.borrow_mut().entry((group, node)).or_insert_with(new).clone()
    }

    /// `watcher` is that of the first group.
    pub(crate) fn send(self: &Rc<SharedLines>, watcher: &Rc<LeaderWatcher>, key: LineKey, requests: Messages) -> Rc<Job> {
        self.requests.update(|all| all + requests.len() as u64);
        let mut lines = self.lines.borrow_mut();
        let line = lines.entry(key).or_insert_with(|| {
            let line = Rc::new(Lane::default());
            drop(watcher.io.spawn(Class::Foreground, self.clone().keep_sending(watcher.of(key.group), key, line.clone())));
            line
        });
        let (answers, outcome, ended, is_sent) = Default::default();
        let job = Rc::new(Job { requests, answers, outcome, ended, is_sent });
        line.jobs.borrow_mut().push_back(job.clone());
        line.work.raise();
        job
    }

    async fn keep_sending(self: Rc<SharedLines>, watcher: Rc<LeaderWatcher>, key: LineKey, line: Rc<Lane>) {
        let LineKey { used, database, is_resp3, user, .. } = key;
        let state = SessionState { database, is_resp3, user, is_known: true, ..SessionState::default() };
        let sharing = if let LineUse::Shared(sharing) = used { Some(sharing) } else { None };
        let client = Introduction { state, sharing, patience_ms: (used == LineUse::Impatient).into(), ..Introduction::default() };
        let (mut upstream, mut round, mut answers) = (None::<Upstream>, Vec::new(), Vec::new());
        while watcher.io.within(IDLE_MAX, line.work.until(|| !line.jobs.borrow().is_empty())).await.is_some() {
            let current = match upstream.take().filter(Upstream::is_current) {
                Some(current) => upstream.insert(current),
                None => {
                    let mut new = Upstream::new(&watcher, client.clone());
                    if new.connect().await.is_err() {
                        line.end_jobs(usize::MAX, &refusal(&watcher));
                        continue;
                    }
                    upstream.insert(new)
                }
            };
            // Only a shared round ends early when its answers are long.
            let jobs = line.next_round(&mut round, if sharing.is_some() { usize::MAX } else { OWN_JOBS_MAX });
            if jobs == 0 {
                continue;
            }
            answers.clear();
            let ran = run_round(current, &round, &mut answers).await;
            if ran.is_err() || current.given_back().is_some() {
                upstream = None;
            }
            match ran {
                Ok(()) => line.take_answers(jobs, &answers),
                Err(_) if sharing != Some(Sharing::Reads) => line.end_jobs(jobs, &Outcome::Unknown),
                Err(Stranded::NoLeader) => line.end_jobs(jobs, &refusal(&watcher)),
                // Reads can be repeated. After a second failure their clients find out by themselves.
                Err(Stranded::Ended) if line.has_failed.replace(true) => line.end_jobs(jobs, &Outcome::Returned),
                Err(Stranded::Ended) => {}
            }
            answers.shrink_to(ROUND_BYTES_MAX);
        }
        self.lines.borrow_mut().remove(&key);
    }
}

fn refusal(watcher: &LeaderWatcher) -> Outcome {
    Outcome::Refused(format!("CLUSTERDOWN {}", watcher.trouble()))
}

async fn run_round(upstream: &mut Upstream, requests: &[u8], answers: &mut Vec<u8>) -> Result<(), Stranded> {
    upstream.send(requests).await;
    loop {
        match upstream.receive(answers).await {
            Event::Answers | Event::Waits => {}
            Event::End => return Ok(()),
            Event::Bye | Event::ShutDown => return Err(Stranded::Ended),
            Event::Lost => {
                upstream.connect().await?;
                upstream.repeat().await;
            }
        }
    }
}

impl Lane {
    /// Fills a round from the first jobs, and returns how many those are.
    fn next_round(&self, round: &mut Vec<u8>, jobs_max: usize) -> usize {
        round.clear();
        self.jobs.borrow_mut().retain(|job| job.outcome.borrow().is_none());
        let fits = |job: &&Rc<Job>| {
            let fits = round.is_empty() || round.len() + job.unanswered().len() <= ROUND_BYTES_MAX;
            round.extend_from_slice(if fits { job.unanswered() } else { &[] });
            fits
        };
        self.jobs.borrow().iter().take(jobs_max).take_while(fits).inspect(|job| job.is_sent.set(true)).count()
    }

    fn take_answers(&self, sent: usize, mut answers: &[u8]) {
        self.has_failed.set(false);
        if answers.is_empty() {
            return self.end_jobs(1, &Outcome::Returned);
        }
        let answered = self.jobs.borrow().iter().take(sent).take_while(|job| job.take_answers(&mut answers)).count();
        self.end_jobs(answered, &Outcome::Returned);
        if !answers.is_empty() {
            // The leader has sent something that is no answer, so nothing is known of the rest.
            return self.end_jobs(sent - answered, &Outcome::Unknown);
        }
        // The rest has not run.
        self.jobs.borrow().iter().for_each(|job| job.is_sent.set(job.answers.borrow().len() > 0));
        if self.jobs.borrow().front().is_some_and(|job| job.answers.borrow().bytes.len() > JOB_ANSWER_BYTES_MAX) {
            self.end_jobs(1, &Outcome::Returned);
        }
    }

    fn end_jobs(&self, count: usize, outcome: &Outcome) {
        let mut jobs = self.jobs.borrow_mut();
        let count = count.min(jobs.len());
        jobs.drain(..count).for_each(|job| job.end(outcome.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job_on(line: &Lane, requests: &[&str]) -> Rc<Job> {
        let mut messages = Messages::default();
        requests.iter().for_each(|request| messages.push(request.as_bytes()));
        let (answers, outcome, ended, is_sent) = Default::default();
        let job = Rc::new(Job { requests: messages, answers, outcome, ended, is_sent });
        line.jobs.borrow_mut().push_back(job.clone());
        job
    }

    #[test]
    fn what_a_round_leaves_is_sent_again_and_handed_back_only_if_it_comes_first() {
        let (line, mut round) = (Lane::default(), Vec::new());
        let jobs = [job_on(&line, &["a"]), job_on(&line, &["b", "c", "d"]), job_on(&line, &["e"])];
        let ended = || jobs.each_ref().map(|job| job.outcome.borrow().is_some());
        assert_eq!((line.next_round(&mut round, 9), &round[..]), (3, &b"abcde"[..]));
        line.take_answers(3, b":1\r\n$1\r\nx\r\n");
        assert_eq!(ended(), [true, false, false]);
        assert_eq!((line.next_round(&mut round, 9), &round[..]), (2, &b"cde"[..]));
        line.take_answers(2, b"");
        assert_eq!(ended(), [true, true, false]);
        assert_eq!([0, 1].map(|at| jobs[1].answers.borrow().get(at).map(<[u8]>::to_vec)), [Some(b"$1\r\nx\r\n".to_vec()), None]);
        assert_eq!((line.next_round(&mut round, 9), &round[..]), (1, &b"e"[..]));
        line.take_answers(1, b"?");
        assert_eq!(*jobs[2].outcome.borrow(), Some(Outcome::Unknown));
    }
}

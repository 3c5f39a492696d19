//! The lines over which all clients of a core send their single-key commands to a partition of a spread database.
//!
//! The leader sees one client with a deep pipeline, and writes one note for each round (`common::upstream`). Reads have lines of their
//! own, so they do not wait for commits. The leader ends a round at the first command that would have to wait for a lock, or whose key has
//! moved. The rest is sent again. If such a command is the first of a round, it is *handed back* with the rest of its client's commands.

use crate::common::gateway::Gateway;
use crate::common::upstream::{Event, Stranded, Upstream};
use ringkv_base::limits::ROUND_BYTES_MAX;
use ringkv_cluster::groups::GroupId;
use ringkv_io::Class;
use ringkv_io::signal::Signal;
use ringkv_wire::relay::{Introduction, SessionState, Sharing};
use ringkv_wire::reply::reply_len;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// A line ends after this long without a command.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Clients share a line if they agree in all of this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LineKey {
    pub group: GroupId,
    pub sharing: Sharing,
    pub database: u8,
    pub is_resp3: bool,
    pub user: u64,
}

/// Why a job is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The requests without an answer, if any, have not run. They are for the client's own line.
    Returned,
    /// They have not run, and get this error.
    Refused(String),
    /// Nobody knows whether they have run.
    Unknown,
}

/// Requests or answers, one after the other.
#[derive(Default)]
pub(super) struct Messages {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Messages {
    pub(super) fn push(&mut self, message: &[u8]) {
        self.bytes.extend_from_slice(message);
        self.ends.push(self.bytes.len());
    }

    fn start_of(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before])
    }

    pub(super) fn get(&self, at: usize) -> Option<&[u8]> {
        let end = *self.ends.get(at)?;
        Some(&self.bytes[self.start_of(at)..end])
    }
}

/// Requests of one client for one line, which run in their order.
pub(super) struct Job {
    pub requests: Messages,
    pub answers: RefCell<Messages>,
    outcome: RefCell<Option<Outcome>>,
    ended: Signal,
}

impl Job {
    fn unanswered(&self) -> &[u8] {
        &self.requests.bytes[self.requests.start_of(self.answers.borrow().ends.len())..]
    }

    fn end(&self, outcome: Outcome) {
        self.outcome.replace(Some(outcome));
        self.ended.raise();
    }

    pub(super) async fn outcome(&self) -> Outcome {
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
struct Line {
    jobs: RefCell<VecDeque<Rc<Job>>>,
    work: Signal,
    /// The last round of reads was lost.
    has_failed: Cell<bool>,
}

/// The shared lines of a core.
#[derive(Default)]
pub(crate) struct SharedLines(RefCell<BTreeMap<LineKey, Rc<Line>>>);

impl SharedLines {
    /// `gateway` is that of the first group.
    pub(super) fn send(self: &Rc<SharedLines>, gateway: &Rc<Gateway>, key: LineKey, requests: Messages) -> Rc<Job> {
        let mut lines = self.0.borrow_mut();
        let line = lines.entry(key).or_insert_with(|| {
            let line = Rc::new(Line::default());
            drop(gateway.io.spawn(Class::Foreground, self.clone().keep_sending(gateway.of(key.group), key, line.clone())));
            line
        });
        let job = Rc::new(Job { requests, answers: RefCell::default(), outcome: RefCell::default(), ended: Signal::new() });
        line.jobs.borrow_mut().push_back(job.clone());
        line.work.raise();
        job
    }

    async fn keep_sending(self: Rc<SharedLines>, gateway: Rc<Gateway>, key: LineKey, line: Rc<Line>) {
        let LineKey { sharing, database, is_resp3, user, .. } = key;
        let state = SessionState { database, is_resp3, user, is_known: true, ..SessionState::default() };
        let client = Introduction { state, sharing: Some(sharing), ..Introduction::default() };
        let (mut upstream, mut round, mut answers) = (None::<Upstream>, Vec::new(), Vec::new());
        while gateway.io.within(IDLE_MAX, line.work.until(|| !line.jobs.borrow().is_empty())).await.is_some() {
            let current = match upstream.take().filter(Upstream::is_current) {
                Some(current) => upstream.insert(current),
                None => {
                    let mut new = Upstream::new(&gateway, client.clone());
                    if new.connect().await.is_err() {
                        line.end_jobs(usize::MAX, &refusal(&gateway));
                        continue;
                    }
                    upstream.insert(new)
                }
            };
            let jobs = line.next_round(&mut round);
            answers.clear();
            let ran = run_round(current, &round, &mut answers).await;
            if ran.is_err() || current.given_back().is_some() {
                upstream = None;
            }
            match ran {
                Ok(()) => line.take_answers(jobs, &answers),
                Err(_) if sharing == Sharing::Writes => line.end_jobs(jobs, &Outcome::Unknown),
                Err(Stranded::NoLeader) => line.end_jobs(jobs, &refusal(&gateway)),
                // Reads can be repeated. After a second failure their clients find out by themselves.
                Err(Stranded::Ended) if line.has_failed.replace(true) => line.end_jobs(jobs, &Outcome::Returned),
                Err(Stranded::Ended) => {}
            }
            answers.shrink_to(ROUND_BYTES_MAX);
        }
        self.0.borrow_mut().remove(&key);
    }
}

fn refusal(gateway: &Gateway) -> Outcome {
    Outcome::Refused(format!("CLUSTERDOWN {}", gateway.trouble()))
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

impl Line {
    /// Fills a round from the first jobs, and returns how many those are.
    fn next_round(&self, round: &mut Vec<u8>) -> usize {
        round.clear();
        let fits = |job: &&Rc<Job>| {
            let fits = round.is_empty() || round.len() + job.unanswered().len() <= ROUND_BYTES_MAX;
            round.extend_from_slice(if fits { job.unanswered() } else { &[] });
            fits
        };
        self.jobs.borrow().iter().take_while(fits).count()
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
            self.end_jobs(sent - answered, &Outcome::Unknown);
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

    fn job_on(line: &Line, requests: &[&str]) -> Rc<Job> {
        let mut messages = Messages::default();
        requests.iter().for_each(|request| messages.push(request.as_bytes()));
        let job = Rc::new(Job { requests: messages, answers: RefCell::default(), outcome: RefCell::default(), ended: Signal::new() });
        line.jobs.borrow_mut().push_back(job.clone());
        job
    }

    #[test]
    fn what_a_round_leaves_is_sent_again_and_handed_back_only_if_it_comes_first() {
        let (line, mut round) = (Line::default(), Vec::new());
        let jobs = [job_on(&line, &["a"]), job_on(&line, &["b", "c", "d"]), job_on(&line, &["e"])];
        let ended = || jobs.each_ref().map(|job| job.outcome.borrow().is_some());
        assert_eq!((line.next_round(&mut round), &round[..]), (3, &b"abcde"[..]));
        line.take_answers(3, b":1\r\n$1\r\nx\r\n");
        assert_eq!(ended(), [true, false, false]);
        assert_eq!((line.next_round(&mut round), &round[..]), (2, &b"cde"[..]));
        line.take_answers(2, b"");
        assert_eq!(ended(), [true, true, false]);
        assert_eq!([0, 1].map(|at| jobs[1].answers.borrow().get(at).map(<[u8]>::to_vec)), [Some(b"$1\r\nx\r\n".to_vec()), None]);
        assert_eq!((line.next_round(&mut round), &round[..]), (1, &b"e"[..]));
        line.take_answers(1, b"?");
        assert_eq!(*jobs[2].outcome.borrow(), Some(Outcome::Unknown));
    }
}

//! A client with keys of its own, so its oracle knows every right reply.
//!
//! A step without a reply is *in doubt*. Its keys must then show all of it or nothing. The client goes on with other keys, because the
//! step may still be on its way to a leader.

use super::oracle::{Oracle, spec_of};
use super::reply::{Reply, shown};
use super::writer::{Command, SOON_MS, Step, Writer, command};
use crate::databases::spread::TROUBLES;
use crate::databases::{Nodes, Talk};
use crate::faults::ages::Calendar;
use ringkv_base::prng::Prng;
use ringkv_command::table::Flag;
use ringkv_io::Io;
use std::collections::VecDeque;
use std::time::Duration;

/// Runs the commands in its arguments, each behind its number of words. It declares no keys.
const SCRIPT: &str = "local all, at = {}, 1
while ARGV[at] do local last = at + ARGV[at] all[#all + 1] = redis.pcall(unpack(ARGV, at + 1, last)) at = last + 1 end return all";
const AGAIN: Duration = Duration::from_millis(50);
/// A read gets its reply within this time, whatever fails meanwhile.
const READ_MAX: Duration = Duration::from_secs(300);
/// By then a deadline has passed for every node of a cluster.
const CLOCKS_AGREE: Duration = Duration::from_millis(700);
/// A report shows so many steps.
const RECENT_MAX: usize = 12;

/// How the commands of a step are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Pipeline,
    Transaction,
    Script,
}

impl Form {
    fn wrap(self, commands: &[Command]) -> Vec<Command> {
        match self {
            Form::Pipeline => commands.to_vec(),
            Form::Transaction => [&[command("MULTI")], commands, &[command("EXEC")]].concat(),
            Form::Script => {
                let counted = commands.iter().flat_map(|words| std::iter::once(words.len().to_string().into()).chain(words.clone()));
                vec![["EVAL", SCRIPT, "0"].map(Vec::from).into_iter().chain(counted).collect()]
            }
        }
    }
}

/// A connection to any node. It is opened again after a failure.
struct Connection {
    talk: Option<Talk>,
    /// Requests without a reply.
    sent: usize,
}

pub(super) struct Client {
    io: Io,
    nodes: Nodes,
    is_in_cluster: bool,
    prng: Prng,
    writer: Writer,
    oracle: Oracle,
    /// One for the steps, and one for reads that race with them.
    connections: [Connection; 2],
    recent: VecDeque<(Form, Vec<Command>)>,
    last_refusal: Option<Reply>,
    pub acknowledged: u64,
    pub doubts: u64,
}

fn line(words: &Command) -> String {
    words.iter().take(12).map(|word| shown(word)).collect::<Vec<_>>().join(" ")
}

/// Names the first reply that is wrong.
pub(super) fn compare(commands: &[Command], got: &[Reply], right: &[Reply]) -> Result<(), String> {
    if got.len() != commands.len() {
        return Err(format!("{} commands got the replies {got:?}", commands.len()));
    }
    match commands.iter().zip(got.iter().zip(right)).find(|(words, (got, right))| !got.agrees(right, words)) {
        Some((words, (got, right))) => Err(format!("{} gave {got:?}, not {right:?}", line(words))),
        None => Ok(()),
    }
}

impl Client {
    pub(super) fn new(number: u64, io: &Io, nodes: &Nodes, is_in_cluster: bool, mut prng: Prng) -> Client {
        Client {
            io: io.clone(),
            nodes: nodes.clone(),
            is_in_cluster,
            writer: Writer::new(number, prng.fork()),
            prng,
            oracle: Oracle::new(io.wall_ms()),
            connections: [(); 2].map(|()| Connection { talk: None, sent: 0 }),
            recent: VecDeque::new(),
            last_refusal: None,
            acknowledged: 0,
            doubts: 0,
        }
    }

    /// Tells the oracle how many days have passed.
    pub(super) fn follow_calendar(&mut self, calendar: &Calendar) {
        self.oracle.now_ms += calendar.passed_ms() - std::mem::replace(&mut self.writer.passed_ms, calendar.passed_ms());
    }

    /// The last steps, for a report.
    pub(super) fn recent(&self) -> Vec<String> {
        let lines = |commands: &[Command]| commands.iter().map(line).collect::<Vec<_>>().join("; ");
        self.recent.iter().map(|(form, commands)| format!("{form:?}: {}", lines(commands))).collect()
    }

    /// Returns false if nothing was sent.
    async fn send(&mut self, connection: usize, form: Form, commands: &[Command]) -> bool {
        let Connection { talk, sent } = &mut self.connections[connection];
        if talk.is_none() {
            let node = *self.prng.pick(&(self.nodes)()).expect("there is a node");
            *talk = self.io.within(Duration::from_secs(1), Talk::open(&self.io, node)).await.flatten();
        }
        let Some(talk) = talk else { return false };
        let requests = form.wrap(commands);
        *sent = requests.len();
        // A failure shows when the replies are read.
        talk.send(&requests).await;
        true
    }

    /// A reply for each command. `None`: the connection has ended, or a cluster has refused.
    async fn receive(&mut self, connection: usize, form: Form) -> Option<Vec<Reply>> {
        let Connection { talk, sent } = &mut self.connections[connection];
        let open = talk.take()?;
        let mut replies: Vec<Reply> = open.receive(*sent).await?.iter().map(|bytes| Reply::of(bytes)).collect();
        if let Some(refusal) = replies.iter().find(|reply| self.is_in_cluster && reply.has_error(&TROUBLES)) {
            self.last_refusal = Some(refusal.clone());
            return None;
        }
        *talk = Some(open);
        match replies.pop_if(|last| form != Form::Pipeline && matches!(last, Reply::Array(_))) {
            Some(Reply::Array(inner)) => Some(inner),
            _ if form == Form::Pipeline => Some(replies),
            _ => Some(Vec::from_iter(replies.pop())),
        }
    }

    /// Reads at one moment, as soon as a node answers.
    async fn read(&mut self, reads: &[Command]) -> Result<Vec<Reply>, String> {
        let until = self.io.now().plus(READ_MAX);
        while self.io.now() < until {
            if self.send(0, Form::Transaction, reads).await
                && let Some(replies) = self.receive(0, Form::Transaction).await
            {
                return Ok(replies);
            }
            self.io.sleep(AGAIN).await;
        }
        Err(format!("no node answers {}; the last refusal was {:?}", line(&reads[0]), self.last_refusal))
    }

    fn expected(&mut self, reads: &[Command]) -> Vec<Reply> {
        reads.iter().map(|words| self.oracle.run(words)).collect()
    }

    /// Sends one step, and checks its replies. Returns how many commands were checked.
    pub(super) async fn step(&mut self) -> Result<u64, String> {
        if self.prng.one_in(4) {
            self.writer.pick_key();
        }
        let form = [Form::Pipeline, Form::Transaction, Form::Script][self.prng.below(3) as usize];
        let lines = if form == Form::Pipeline && self.prng.one_in(2) { 1 } else { self.prng.between(2, 14) };
        let step = self.writer.step(lines, &mut self.oracle);
        if !self.send(0, form, &step.commands).await {
            self.io.sleep(AGAIN).await;
            return Ok(0);
        }
        self.recent.push_back((form, step.commands.clone()));
        self.recent.drain(..self.recent.len().saturating_sub(RECENT_MAX));
        let is_atomic = form != Form::Pipeline || step.commands.len() == 1;
        let raced = if is_atomic && !step.expires && self.prng.one_in(4) { self.race().await } else { Vec::new() };
        let got = self.receive(0, form).await;
        if step.expires {
            self.io.sleep(Duration::from_millis(SOON_MS + 1) + CLOCKS_AGREE * u32::from(self.is_in_cluster)).await;
        }
        let Some(got) = got else { return self.settle(&step, is_atomic).await.map(|()| 0) };
        let right: Vec<Reply> = step.commands.iter().zip(&got).map(|(words, got)| self.oracle.follow(words, got)).collect();
        self.oracle.now_ms += SOON_MS * u64::from(step.expires);
        compare(&step.commands, &got, &right)?;
        let (reads, seen): (Vec<_>, Vec<_>) = raced.into_iter().unzip();
        compare(&reads, &seen, &self.expected(&reads)).map_err(|why| format!("a read is neither from before a step nor after: {why}"))?;
        self.acknowledged += step.commands.iter().filter(|words| spec_of(words).is_write).count() as u64;
        if self.prng.one_in(16) {
            self.check(&step.keys).await?;
        }
        Ok(step.commands.len() as u64)
    }

    /// Reads while a step is under way. Returns the replies that do not show the state before the step.
    async fn race(&mut self) -> Vec<(Command, Reply)> {
        let mut reads = self.writer.step(8, &mut self.oracle).commands;
        reads.retain(|words| spec_of(words).has_flag(Flag::ReadOnly) && !spec_of(words).is_write);
        self.io.sleep(Duration::from_micros(self.prng.below(400))).await;
        if reads.is_empty() || !self.send(1, Form::Pipeline, &reads).await {
            return Vec::new();
        }
        let seen = self.receive(1, Form::Pipeline).await.unwrap_or_default();
        reads.into_iter().zip(seen).filter(|(words, seen)| !seen.agrees(&self.oracle.run(words), words)).collect()
    }

    /// Checks a step in doubt, and then all other keys.
    async fn settle(&mut self, step: &Step, is_atomic: bool) -> Result<(), String> {
        self.doubts += 1;
        let mut reads: Vec<Command> = step.keys.iter().flat_map(|key| self.writer.whole(*key, &mut self.oracle)).collect();
        // Then the oracle cannot list the states that are right.
        if !is_atomic || step.expires || step.commands.iter().any(|words| words[0] == b"SPOP") {
            reads.retain(|words| words[0] == b"VERIFY-KEY");
        }
        let got = self.read(&reads).await?;
        if let Err(without) = compare(&reads, &got, &self.expected(&reads)) {
            self.expected(&step.commands);
            let with = compare(&reads, &got, &self.expected(&reads));
            with.map_err(|with| format!("a step in doubt is half done. Without it, {without}. With it, {with}"))?;
        }
        step.keys.iter().for_each(|key| self.writer.replace_key(*key));
        self.check_all().await
    }

    async fn check(&mut self, keys: &[usize]) -> Result<(), String> {
        for key in keys {
            let reads = self.writer.whole(*key, &mut self.oracle);
            let got = self.read(&reads).await?;
            compare(&reads, &got, &self.expected(&reads))?;
        }
        Ok(())
    }

    /// Compares all data with the oracle's. `VERIFY-KEY` compares each count with the elements.
    pub(super) async fn check_all(&mut self) -> Result<(), String> {
        self.check(&self.writer.all_keys()).await
    }
}

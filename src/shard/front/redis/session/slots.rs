//! A client of Redis Cluster. It sees one strict namespace as slots. Its commands become programs for the partitions of their keys, and it
//! is sent to another node with `MOVED` if that one usually leads them.

use super::Session;
use super::access::Access;
use super::blocking::wait_seconds;
use super::output::{End, Output};
use crate::common::health::ended_certificate;
use crate::front::own::OwnRequest;
use crate::front::redis::client::{Client, Wants};
use crate::front::redis::server::info::{in_cluster_mode, info_text};
use crate::front::redis::slot_map::{NO_SELECT, SlotMap, answer_cluster, slots_address};
use crate::front::several;
use crate::front::shard::Shard;
use crate::keyspace::figures::Count;
use crate::keyspace::run::is_nothing;
use crate::merging::failure::Failure;
use crate::partitions::job::{CROSS_SLOT, LAST_IDS, Program, Style, carrier, key_of, only_reads};
use ringkv_base::limits::{REDIS_REQUEST_BYTES_MAX, RF_DEFAULT, STRICT_WRITE_BYTES_MAX};
use ringkv_base::record::{NamespaceId, Version, slot_of, token_of, vnode_of};
use ringkv_cluster::quorum::majority;
use ringkv_command::db::{CommandError, Done, SYNTAX};
use ringkv_command::streams;
use ringkv_command::table::{Action, CommandSpec, Flag, How, Server};
use ringkv_command::words::row_of;
use ringkv_script::NO_SCRIPT;
use ringkv_wire::call::Item;
use ringkv_wire::command::{ErrorCode, Level, LevelsAsked, Request};
use ringkv_wire::resp::{Ahead, Args, OwnedArgs, RequestReader};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Commands of a pipeline that are under way together, and the bytes of their requests.
const AHEAD_MAX: usize = 128;
const AHEAD_BYTES_MAX: usize = 256 * 1024;
const GUARDS_MAX: usize = 4096;
/// The read level at which only a partition's leader answers.
const AT_LEADER: Option<Level> = Some(Level::Quorum);

/// The answer to each command of a program. None: a guard has failed.
type Answers = Option<Vec<Vec<u8>>>;

/// Clients repeat a command after `TRYAGAIN` and `CLUSTERDOWN`, so these say that nothing has happened.
fn in_words(shard: &Shard, failure: &Failure) -> String {
    match failure.code {
        ErrorCode::Unavailable => {
            let cause = ended_certificate(shard.common.io.host_wall_ms()).map_or(String::new(), |why| format!("; {why}"));
            format!("CLUSTERDOWN {}{cause}", failure.message)
        }
        ErrorCode::ShuttingDown => format!("TRYAGAIN {}", failure.message),
        ErrorCode::DiskFull => format!("OOM {}", failure.message),
        _ => failure.in_redis_words(),
    }
}

async fn answers_of(request: &OwnRequest) -> Result<Answers, Failure> {
    let mut answers = None::<Vec<Vec<u8>>>;
    let show = |item: Item<'_>| match item {
        Item::Array(_) => answers = Some(Vec::new()),
        Item::Bytes(bytes) => answers.iter_mut().for_each(|answers| answers.push(bytes.to_vec())),
        _ => {}
    };
    request.items(show).await.map(|()| answers)
}

/// The part of a session that sends the commands of a Redis Cluster client to partitions. Other clients do not use it.
pub(super) struct Slots {
    shard: Rc<Shard>,
    client: Rc<Client>,
    /// The client has sent READONLY.
    pub reads_anywhere: bool,
    /// A key of the slot to which WATCH or the transaction is bound.
    key: Option<Vec<u8>>,
    /// The watched keys, with their versions.
    guards: Vec<(Vec<u8>, Version)>,
}

impl Slots {
    pub(super) fn new(shard: Rc<Shard>, client: Rc<Client>) -> Slots {
        Slots { shard, client, reads_anywhere: false, key: None, guards: Vec::new() }
    }

    pub(super) fn forget_transaction(&mut self) {
        self.key = None;
        self.guards = Vec::new();
    }

    fn strict_namespace(&self) -> Result<NamespaceId, CommandError> {
        let (table, name) = (self.shard.common.namespaces(), self.shard.common.node.redis().slots.namespace.as_deref());
        let missing = || match name {
            Some(name) => format!("CLUSTERDOWN there is no strict namespace yet: ringkv namespace create {name} --strict"),
            None => "CLUSTERDOWN there is no strict namespace, and database 0 is not spread: ringkv database spread 0".to_owned(),
        };
        Ok(table.strict(name).ok_or_else(missing)?.id)
    }

    /// Whether this node serves a key's slot. If not, the error says which does.
    fn check_slot(&self, key: &[u8], only_reads: bool) -> Done {
        let (shard, vnode) = (&self.shard, vnode_of(token_of(key), self.shard.common.node.vnodes));
        if only_reads && self.reads_anywhere {
            return Ok(());
        }
        let other =
            shard.partitions.better_node(vnode).and_then(|node| slots_address(shard, node, self.client.about.borrow().address.ip()));
        other.map_or(Ok(()), |(host, port)| Err(format!("MOVED {} {host}:{port}", slot_of(key)).into()))
    }

    fn program(&self, steps: Vec<OwnedArgs>) -> Program {
        let style = if self.client.about.borrow().is_resp3 { Style::Resp3 } else { Style::Resp2 };
        let only_reads = steps.iter().all(|step| row_of(step.args()).is_none_or(only_reads));
        Program { user: self.client.about.borrow().user, style, only_reads, steps, ..Program::default() }
    }

    /// The level at which a command reads now. None: the namespace's.
    fn read_level(&self) -> Option<Level> {
        // EXEC guarantees that reads since WATCH are current, so they go to the leader even after READONLY.
        if self.guards.is_empty() { self.reads_anywhere.then_some(Level::One) } else { AT_LEADER }
    }

    fn begin_program(&self, namespace: NamespaceId, key: &[u8], program: &Program, read: Option<Level>) -> Rc<OwnRequest> {
        let (levels, program) = (LevelsAsked { read, write: None }, program.encode());
        OwnRequest::begin(&self.shard, &Request { deadline_ms: 0, namespace, levels, command: carrier(key, &program) })
    }

    async fn run_program(&self, key: &[u8], program: &Program, read: Option<Level>) -> Result<Answers, CommandError> {
        let request = self.begin_program(self.strict_namespace()?, key, program, read);
        Ok(answers_of(&request).await.map_err(|failure| in_words(&self.shard, &failure))?)
    }

    async fn run_one(&self, key: &[u8], program: &Program) -> Result<Vec<u8>, CommandError> {
        Ok(self
            .run_program(key, program, self.read_level())
            .await?
            .and_then(|mut answers| answers.pop())
            .ok_or("ERR the partition gave no answer")?)
    }

    /// The words of EVAL for any script: the partition's leader may not know its name.
    fn with_script(&self, row: &CommandSpec, args: Args<'_>) -> Result<OwnedArgs, CommandError> {
        let scripts = self.shard.redis.scripts()?;
        if row.action == Action::Fcall {
            return Err("ERR a strict namespace has no functions; use EVAL".into());
        }
        if row.action != Action::Evalsha {
            return scripts.learn(&args[1], false).map(|_| args.to_owned());
        }
        let name = if row.has_flag(Flag::ReadOnly) { "eval_ro" } else { "eval" };
        let text = scripts.text_of(&args[1]).ok_or(NO_SCRIPT)?;
        Ok([name.as_bytes(), &text].into_iter().chain(args.from(2).iter()).collect())
    }

    /// A transaction and what it watches lie in one slot.
    fn bind_slot(&mut self, key: &[u8]) -> Done {
        if slot_of(self.key.get_or_insert_with(|| key.to_vec())) == slot_of(key) { Ok(()) } else { Err(CROSS_SLOT.into()) }
    }

    async fn watch(&mut self, output: &mut Output, row: &CommandSpec, args: Args<'_>) -> Done {
        let key = key_of(row, args)?.unwrap_or_default();
        self.check_slot(key, false)?;
        self.bind_slot(key)?;
        let known = &self.guards;
        if known.len() + args.len() > GUARDS_MAX || known.iter().map(|(key, _)| key.len()).sum::<usize>() + args.bytes() > AHEAD_BYTES_MAX {
            return Err(format!("ERR a client watches at most {GUARDS_MAX} keys, of 256 KiB together").into());
        }
        let guards = args.from(1).iter().map(|key| (key.to_vec(), Version::ZERO)).collect();
        let program = Program { style: Style::Versions, guards, ..self.program(Vec::new()) };
        let versions =
            self.run_program(key, &program, AT_LEADER).await?.unwrap_or_default().into_iter().filter_map(|bytes| bytes.try_into().ok());
        self.guards.extend(program.guards.into_iter().zip(versions).map(|((key, _), version)| (key, Version::from_bytes(version))));
        output.answer().ok();
        Ok(())
    }

    /// Repeats a blocking command until it returns data. It stops when the client has left. `seconds` is the timeout; 0 means none.
    async fn wait(
        &self,
        access: &Access,
        output: &mut Output,
        key: &[u8],
        mut words: OwnedArgs,
        seconds: f64,
    ) -> Result<Vec<u8>, CommandError> {
        let until = (seconds > 0.0).then(|| self.shard.common.io.now().plus(Duration::from_secs_f64(seconds.min(f64::from(u32::MAX)))));
        if words.args().is(0, "xread") && words.args().iter().any(|word| matches!(word, b"$" | b"+")) {
            let asked = std::iter::once(LAST_IDS).chain(words.args().iter()).collect();
            let mut reader = RequestReader::new(REDIS_REQUEST_BYTES_MAX);
            let said = self.run_one(key, &self.program(vec![asked])).await?;
            reader.feed(if said.starts_with(b"*") { &said } else { &[] });
            if let Ok(Some(ids)) = reader.next_request() {
                words = words.args().first(words.len().saturating_sub(ids.len())).iter().chain(ids.iter()).collect();
            }
        }
        output.end_answer(false);
        output.give();
        self.client.begin_answer();
        let program = Program { waits: true, ..self.program(vec![words]) };
        loop {
            let answer = self.run_one(key, &program).await?;
            self.client.asked.set(self.shard.common.io.now());
            if !is_nothing(&answer) || self.client.conn.has_ended() || until.is_some_and(|until| self.shard.common.io.now() >= until) {
                return Ok(answer);
            }
            access.check_rights(program.steps[0].args())?;
        }
    }

    async fn keyless(&mut self, output: &mut Output, what: Server, row: &CommandSpec, args: Args<'_>) -> Done {
        let shard = self.shard.clone();
        match (what, row.action) {
            (_, Action::Readonly | Action::Readwrite) => self.reads_anywhere = row.action == Action::Readonly,
            (_, Action::Asking) => {}
            (Server::Select, _) if &args[1] == b"0" => {}
            (Server::Select, _) => return Err(NO_SELECT.into()),
            (Server::Cluster, _) => {
                let map = || Ok(SlotMap::of_namespace(&shard, self.client.about.borrow().address.ip()));
                return answer_cluster(map, row, args, &mut output.answer());
            }
            (Server::Info, _) => {
                // This core has all connections of the port. `ask_info` would wait for the sizes of databases that a cluster has elsewhere.
                output.answer().text(&in_cluster_mode(&info_text(&shard.redis, args.from(1), &[])));
                return Ok(());
            }
            // Every write that was answered is on the disks of a majority.
            (Server::Wait, _) => {
                output.answer().count(majority(shard.partitions.nodes().len().min(RF_DEFAULT)) - 1);
                return Ok(());
            }
            (Server::Flushall, _) if args.len() > 2 => return Err(SYNTAX.into()),
            (Server::Scan | Server::Keys | Server::Dbsize | Server::Flushdb | Server::Flushall, _) => {
                let namespace = self.strict_namespace()?;
                let name = if what == Server::Flushall { "flushdb" } else { row.name };
                let words: OwnedArgs = std::iter::once(name.as_bytes()).chain(args.from(1).iter()).collect();
                // Clients ask every master, and add up what they say.
                let is_ours = |vnode| shard.partitions.usual_node(vnode) == Some(shard.partitions.me());
                output.bytes.extend(
                    several::answer_of(&shard, namespace, words.args(), &is_ours)
                        .await
                        .map_err(|failure| in_words(&self.shard, &failure))?,
                );
                return Ok(());
            }
            _ => {
                let name = row.name.replace('|', " ").to_ascii_uppercase();
                return Err(format!("ERR {name} is not available on the port for Redis Cluster clients").into());
            }
        }
        output.answer().ok();
        Ok(())
    }
}

impl Session {
    /// Carries out the commands that come next: those of one slot together and in order, and different slots side by side.
    pub(super) async fn slots_ahead(&mut self, reader: &mut RequestReader) -> Option<End> {
        let (redis, mut ahead) = (self.redis.clone(), Ahead::default());
        let is_plain = self.client.about.borrow().is_known && self.client.wants.get() == Wants::All && !self.transaction.is_open();
        let namespace = self.slots.strict_namespace().ok().filter(|_| is_plain)?;
        while !redis.pause.is_on() {
            let (mut by_slot, mut count) = (BTreeMap::<u16, (&[u8], Vec<usize>)>::new(), 0);
            ahead.clear();
            let found = (0..AHEAD_MAX).take_while(|_| reader.look_ahead(&mut ahead, AHEAD_BYTES_MAX)).count();
            while let Some(key) = (count < found).then(|| self.bundled_key(reader.args_ahead(&ahead, count))).flatten() {
                by_slot.entry(slot_of(key)).or_insert((key, Vec::new())).1.push(count);
                count += 1;
            }
            if count < 2 {
                return None;
            }
            let steps = |places: &[usize]| places.iter().map(|at| reader.args_ahead(&ahead, *at).to_owned()).collect();
            let begin = |(key, places): &(&[u8], Vec<usize>)| {
                self.slots.begin_program(
                    namespace,
                    key,
                    &Program { is_bundle: true, ..self.slots.program(steps(places)) },
                    self.slots.read_level(),
                )
            };
            let (begun, mut answers): (Vec<_>, _) = (by_slot.values().map(begin).collect(), vec![None; count]);
            for ((_, places), request) in by_slot.values().zip(begun) {
                match answers_of(&request).await {
                    Ok(all) => places.iter().zip(all.unwrap_or_default()).for_each(|(at, answer)| answers[*at] = Some(Ok(answer))),
                    // Nothing of it has happened. Each runs by itself.
                    Err(failure) if matches!(failure.code, ErrorCode::TooLarge | ErrorCode::Failed) => {}
                    Err(failure) => places.iter().for_each(|at| answers[*at] = Some(Err(in_words(&self.slots.shard, &failure)))),
                }
            }
            for (at, answer) in answers.into_iter().enumerate() {
                redis.figures.add(Count::Commands, u64::from(answer.is_some()));
                match answer {
                    Some(Ok(bytes)) => self.executor.output.bytes.extend_from_slice(&bytes),
                    Some(Err(text)) => self.answer().error(&text),
                    None => Box::pin(self.handle(reader.args_ahead(&ahead, at))).await,
                }
                if let Some(end) = self.executor.output.end_or_give().await {
                    return Some(end);
                }
            }
            reader.skip(&ahead, count);
            self.client.last.set(self.redis.common.io.now());
        }
        None
    }

    /// The key of a command that may run in a bundle.
    fn bundled_key<'a>(&self, args: Args<'a>) -> Option<&'a [u8]> {
        let row =
            row_of(args).filter(|row| matches!(row.how, How::Run(_)) && row.takes(args.len()) && self.access.has_rights(row, args))?;
        key_of(row, args).ok()?.filter(|key| self.slots.check_slot(key, only_reads(row)).is_ok())
    }

    /// True: the command was answered here. False: it is about the connection or the node.
    pub(super) async fn answer_for_slots(&mut self, row: &'static CommandSpec, args: Args<'_>) -> bool {
        let is_about_connection =
            row.has_flag(Flag::InConnectionGroup) && !matches!(row.how, How::Own(Server::Select)) && row.action != Action::ClientTracking;
        let is_question = matches!(row.how, How::Own(Server::Help | Server::Role)) || args.is(0, "config") && args.is(1, "get");
        let is_usual = is_about_connection || is_question || row.has_flag(Flag::OnClusterPort);
        let controls_queue = matches!(row.how, How::Own(Server::Multi | Server::Discard | Server::Quit | Server::Reset))
            || matches!((row.how, &self.transaction.queue), (How::Own(Server::Exec), None) | (How::Own(Server::Watch), Some(_)));
        if controls_queue || is_usual && !self.transaction.is_open() {
            return false;
        }
        self.blocking.wait_out_pause(&mut self.executor, &self.transaction, row).await;
        if self.executor.output.end.is_none()
            && let Err(CommandError::Reply(text)) = self.command_for_slots(row, args).await
        {
            self.refuse(&text);
        }
        true
    }

    async fn command_for_slots(&mut self, row: &'static CommandSpec, args: Args<'_>) -> Done {
        match row.how {
            How::Own(Server::Exec) => return self.exec_for_slots().await,
            How::Own(Server::Unwatch | Server::Ping | Server::Echo) if self.transaction.is_open() => {}
            How::Own(_) if self.transaction.is_open() => return Err("ERR on this port a transaction has only commands with keys".into()),
            How::Own(Server::Watch) => return self.slots.watch(&mut self.executor.output, row, args).await,
            How::Own(Server::Unwatch) => {
                self.forget_transaction();
                self.answer().ok();
                return Ok(());
            }
            How::Own(what) => return self.slots.keyless(&mut self.executor.output, what, row, args).await,
            _ => {}
        }
        let key = key_of(row, args)?;
        key.map_or(Ok(()), |key| self.slots.check_slot(key, only_reads(row) && !self.transaction.is_open()))?;
        let words = if matches!(row.how, How::Eval) { self.slots.with_script(row, args)? } else { args.to_owned() };
        if self.transaction.is_open() {
            key.map_or(Ok(()), |key| self.slots.bind_slot(key))?;
            if self.transaction.queue.as_ref().is_some_and(|queue| queue.bytes() + args.bytes() > 2 * STRICT_WRITE_BYTES_MAX) {
                return Err("ERR a transaction of a strict namespace has at most 8 MiB".into());
            }
            self.enqueue(row_of(words.args()).unwrap_or(row), words.args());
            return Ok(());
        }
        let seconds = match row.how {
            How::Wait(_, place) => Some(wait_seconds(&args[if place == 0 { args.len() - 1 } else { place }])?),
            How::WaitIf(_) => streams::wait_seconds(args)?,
            _ => None,
        };
        let answer = match seconds {
            Some(seconds) => self.slots.wait(&self.access, &mut self.executor.output, key.unwrap_or_default(), words, seconds).await?,
            None => self.slots.run_one(key.unwrap_or_default(), &self.slots.program(vec![words])).await?,
        };
        self.executor.output.bytes.extend_from_slice(&answer);
        Ok(())
    }

    async fn exec_for_slots(&mut self) -> Done {
        let steps = self.transaction.queue.take().and_then(|queue| queue.into_steps());
        let (key, guards) = (self.slots.key.take().unwrap_or_default(), std::mem::take(&mut self.slots.guards));
        self.forget_transaction();
        let steps = steps.ok_or("EXECABORT Transaction discarded because of previous errors.")?;
        steps.iter().try_for_each(|step| self.access.check_rights(step.args()))?;
        match self.slots.run_program(&key, &Program { guards, ..self.slots.program(steps) }, AT_LEADER).await? {
            Some(answers) => {
                self.answer().array(answers.len());
                self.executor.output.bytes.extend(answers.concat());
            }
            None => self.answer().null_array(),
        }
        Ok(())
    }
}

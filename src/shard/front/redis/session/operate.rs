//! Commands by which operators look at the node and steer it: those that wait for other cores or for the disk.

use super::{End, Session, SessionError, Step, Work};
use crate::flow::receipt::Receipt;
use crate::front::redis::measure::KEEPER;
use crate::front::redis::operate::tell_all;
use crate::front::redis::server::alone::{Copies, timeout_of};
use crate::front::redis::server::memory::memory;
use crate::front::redis::server::{debug, lolwut};
use crate::front::redis::times::add_times;
use crate::front::redis::words::{OperatorQuestion, OperatorWord, Question};
use ringkv_command::db::{CommandError, Done, SYNTAX};
use ringkv_command::describe::describe;
use ringkv_command::table::{Action, CommandSpec, How, Server};
use ringkv_io::host::{Nudge, nudge};
use ringkv_io::signal::race;
use ringkv_io::within;
use ringkv_wire::number::parse_f64;
use ringkv_wire::relay::Reply;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

/// Seconds that DEBUG SLEEP may take.
const SLEEP_S_MAX: f64 = 60.0;
/// How often WAIT looks for replicas beyond the majority.
const COPIES_EVERY: Duration = Duration::from_millis(1);

impl Session {
    /// Carries out commands of this file. False: it is another one.
    pub(super) async fn operate(&mut self, what: Server, row: &CommandSpec, args: Args<'_>) -> Result<bool, SessionError> {
        let done = match what {
            Server::Monitor => self.monitor().await?,
            Server::Slowlog => self.ask_log(args).await?,
            Server::Latency if row.action == Action::LatencyHistogram => self.histogram(args).await?,
            Server::Latency => self.ask_log(args).await?,
            Server::Client if matches!(row.action, Action::ClientPause | Action::ClientUnpause) => self.pause(args).await?,
            Server::Wait | Server::Waitaof => self.wait_for_copies(args).await?,
            Server::Save | Server::Bgsave => self.save(args).await?,
            Server::Shutdown => self.shut_down(args).await?,
            Server::Debug => self.debug(args).await?,
            Server::Memory => self.memory(args).await?,
            Server::Lolwut => {
                let (seed, mut answer) = (self.shard.common.io.random_u64(), self.answer());
                lolwut::draw(args, seed, &mut answer)
            }
            _ => return Ok(false),
        };
        if let Err(CommandError::Reply(text)) = done {
            self.answer().error(&text);
        }
        Ok(true)
    }

    async fn monitor(&mut self) -> Result<Done, SessionError> {
        self.give();
        let (shard, client) = (self.shard.clone(), self.client.clone());
        client.about.borrow_mut().is_monitor = true;
        client.conn.set_listening(true);
        shard.redis.monitors.set(&client, true);
        // What others do from the answer on is shown.
        shard.redis.ask_cores(Question::Nothing).await?;
        self.answer().ok();
        Ok(Ok(()))
    }

    /// SLOWLOG and LATENCY: the core that keeps them for the node answers.
    async fn ask_log(&mut self, args: Args<'_>) -> Result<Done, SessionError> {
        self.shard.redis.profiler.settle(&self.client.meter);
        self.give();
        let is_resp3 = self.client.about.borrow().is_resp3;
        let question = OperatorQuestion::Log(Arc::new(args.to_owned()), is_resp3);
        let told = self.shard.redis.ask_core(KEEPER, Question::Operator(question)).await?;
        self.out.extend_from_slice(&told.text);
        Ok(Ok(()))
    }

    /// LATENCY HISTOGRAM, of all cores together.
    async fn histogram(&mut self, args: Args<'_>) -> Result<Done, SessionError> {
        self.shard.redis.profiler.settle(&self.client.meter);
        self.give();
        let told = self.shard.redis.ask_cores(Question::Operator(OperatorQuestion::Times)).await?;
        let mut all = Vec::new();
        add_times(&mut all, told.times);
        let is_asked = |name: &str| {
            let command = name.split('|').next().unwrap_or_default();
            args.len() == 2
                || args.from(2).iter().any(|asked| [name, command].iter().any(|name| asked.eq_ignore_ascii_case(name.as_bytes())))
        };
        let is_tracked = self.shard.redis.settings.values.latency_tracking.get() != 0;
        all.retain(|(name, figure)| is_tracked && figure.calls > 0 && is_asked(name));
        all.sort_by_key(|(name, _)| *name);
        let mut answer = self.answer();
        answer.map(all.len());
        for (name, figure) in all {
            answer.bulk(name.as_bytes());
            figure.put(&mut answer);
        }
        Ok(Ok(()))
    }

    /// CLIENT PAUSE and UNPAUSE. Clients of all cores have stopped when it answers.
    async fn pause(&mut self, args: Args<'_>) -> Result<Done, SessionError> {
        let word = if args.is(1, "unpause") {
            OperatorWord::Unpause
        } else {
            if args.len() > 4 {
                return Ok(Err(SYNTAX.into()));
            }
            if args.len() == 4 && !args.is(3, "write") && !args.is(3, "all") {
                return Ok(Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()));
            }
            match timeout_of(&args[2]) {
                Ok(ms) => OperatorWord::Pause { ms, is_for_all: !args.is(3, "write") },
                Err(error) => return Ok(Err(error)),
            }
        };
        self.give();
        tell_all(&self.shard.redis, word).await?;
        self.answer().ok();
        Ok(Ok(()))
    }

    /// Waits while CLIENT PAUSE holds this command back. If its client leaves meanwhile, the session ends.
    pub(super) async fn wait_out_pause(&mut self, row: &CommandSpec) {
        let (shard, client) = (self.shard.clone(), self.client.clone());
        let has_writes = matches!(row.how, How::Own(Server::Exec)) && self.queue.as_ref().is_some_and(|queue| queue.queued.may_write);
        let held = || shard.redis.pause.holds(row, has_writes, shard.common.io.now());
        if held().is_none() {
            return;
        }
        self.give();
        client.tally.is_paused.set(true);
        client.conn.begin_request();
        shard.redis.pause.waiting.set(shard.redis.pause.waiting.get() + 1);
        let is_gone = Cell::new(false);
        while let Some(until) = held() {
            let is_late = self.waits_until.is_some_and(|until| shard.common.io.now() >= until);
            if is_late || is_gone.get() || client.conn.has_ended() || shard.common.is_closing() {
                // Nobody waits for the command any more, so it is not carried out.
                self.end = Some(End::Done);
                break;
            }
            let until = until.min(self.waits_until.unwrap_or(until));
            let changed = race(shard.redis.pause.changed.wait(), client.conn.drained.wait());
            let taking_in = async {
                self.behind.take_in(&shard, &client.conn).await;
                is_gone.set(true);
            };
            race(race(changed, taking_in), shard.common.io.sleep_until(until)).await;
        }
        shard.redis.pause.waiting.set(shard.redis.pause.waiting.get() - 1);
        client.conn.end_request();
        client.tally.is_paused.set(false);
    }

    /// WAIT and WAITAOF. They do not wait for more replicas than there are, so a node by itself waits only for its own disk.
    async fn wait_for_copies(&mut self, args: Args<'_>) -> Result<Done, SessionError> {
        let copies = match Copies::parse(args) {
            Ok(copies) => copies,
            Err(error) => return Ok(Err(error)),
        };
        let shard = self.shard.clone();
        let receipt = Receipt::of_all(&shard.common.engine);
        let (engine, conn) = (&shard.common.engine, self.client.conn.clone());
        if copies.local.is_some() {
            self.give();
        }
        let copied = async {
            if copies.local == Some(true) || engine.has_journal() {
                receipt.synced(engine).await?;
            }
            while matches!(receipt.copies(engine), (have, all) if have < copies.replicas.min(all)) && !conn.has_ended() {
                shard.common.io.sleep(COPIES_EVERY).await;
            }
            Ok::<(), SessionError>(())
        };
        let limit = match copies.timeout_ms {
            0 => Duration::from_secs(u64::from(u32::MAX)),
            timeout_ms => Duration::from_millis(timeout_ms),
        };
        within(&shard.common.io, shard.common.io.now().plus(limit), copied).await.transpose()?;
        copies.put(receipt.is_synced(engine), receipt.copies(engine).0, &mut self.answer());
        Ok(Ok(()))
    }

    /// SAVE and BGSAVE. All is in the log anyway; SAVE waits until it is on the disk, too.
    async fn save(&mut self, args: Args<'_>) -> Result<Done, SessionError> {
        if args.is(0, "bgsave") {
            if args.len() > 2 || args.len() == 2 && !args.is(1, "schedule") {
                return Ok(Err(SYNTAX.into()));
            }
            self.answer().status("Background saving started");
            return Ok(Ok(()));
        }
        self.give();
        self.shard.redis.ask_cores(Question::Operator(OperatorQuestion::Save)).await?;
        self.answer().ok();
        Ok(Ok(()))
    }

    /// SHUTDOWN: the process ends as after SIGTERM. Its data is on disk with SAVE, and with NOSAVE, too.
    async fn shut_down(&mut self, args: Args<'_>) -> Result<Done, SessionError> {
        let is_said = |word: &str| (1..args.len()).any(|at| args.is(at, word));
        let known = ["nosave", "save", "now", "force", "abort"];
        let is_odd = (1..args.len()).any(|at| !known.iter().any(|word| args.is(at, word)));
        if is_odd || is_said("abort") && args.len() > 2 || is_said("save") && is_said("nosave") {
            return Ok(Err(SYNTAX.into()));
        }
        if is_said("abort") {
            return Ok(Err("ERR No shutdown in progress.".into()));
        }
        self.give();
        self.shard.redis.ask_cores(Question::Operator(OperatorQuestion::Save)).await?;
        self.client.tell_node(&Reply::ShutDown);
        let ended = if self.client.relayed.is_some() { Ok(()) } else { nudge(std::process::id(), Nudge::Terminate) };
        match ended {
            Ok(()) => self.end = Some(End::Done),
            Err(error) => return Ok(Err(format!("ERR the node cannot end itself: {error}").into())),
        }
        Ok(Ok(()))
    }

    /// The words of MEMORY about the whole node.
    async fn memory(&mut self, args: Args<'_>) -> Result<Done, SessionError> {
        self.give();
        let shard = self.shard.clone();
        let mut all = OwnedArgs::default();
        ["client", "list"].into_iter().for_each(|word| all.push(word.as_bytes()));
        let lines = shard.redis.ask_cores(Question::Clients(Arc::new(all))).await?.text;
        let bytes = |word: &str| word.strip_prefix("tot-mem=").and_then(|text| text.parse::<u64>().ok());
        let clients = String::from_utf8_lossy(&lines).split_whitespace().filter_map(bytes).sum();
        let keys = if args.is(1, "stats") {
            shard.redis.ask_cores(Question::Facts).await?.facts.iter().flat_map(|facts| &facts.sizes).map(|size| size.keys).sum()
        } else {
            0
        };
        Ok(memory(args, &shard.common.node.report(), clients, keys, &mut self.answer()))
    }

    async fn debug(&mut self, args: Args<'_>) -> Result<Done, SessionError> {
        if args.is(1, "sleep") && args.len() == 3 {
            let pause = Duration::from_secs_f64(parse_f64(&args[2]).unwrap_or(0.0).clamp(0.0, SLEEP_S_MAX));
            self.give();
            self.shard.common.io.sleep(pause).await;
            // It stands for a command that keeps the core busy for so long.
            self.client.meter.add(pause);
            self.answer().ok();
        } else if args.is(1, "object") && args.len() >= 3 {
            return self.run(&[Step { run: Work::Pure(describe), args }], None).await.map(|_| Ok(()));
        } else if args.is(1, "reload") || args.is(1, "loadaof") && args.len() == 2 {
            self.give();
            self.shard.redis.ask_cores(Question::Operator(OperatorQuestion::Save)).await?;
            self.answer().ok();
        } else {
            let is_resp3 = self.client.about.borrow().is_resp3;
            return Ok(debug::at_once(args, &mut Answer { out: &mut self.out, is_resp3 }));
        }
        Ok(Ok(()))
    }
}

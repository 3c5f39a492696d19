//! What the clients of a crowd do. All but the frozen ones are well-behaved: each must get the right replies in time, and stay connected.

use super::connection::{Checked, Connection, Port, Value, shown};
use crate::databases::encoded;
use ringkv_base::prng::Prng;
use ringkv_io::executor::signal::{Signal, race};
use ringkv_io::sim::MachineId;
use ringkv_io::{Class, Io};
use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::ops::RangeBounds;
use std::rc::Rc;
use std::time::Duration;

/// A small request never waits for memory, so it is answered within this time.
const PROMPT: Duration = Duration::from_secs(1);
/// A large one may wait for its turn, and then until each frozen client has been disconnected.
const PATIENCE: Duration = Duration::from_secs(5);
const PATIENCE_PER_FROZEN: Duration = Duration::from_secs(7);
/// Slow and frozen readers ask for many times the account's limit.
const PIPELINE_BYTES: usize = 40 << 20;
const QUEUES: [&str; 4] = ["critical", "high", "default", "low"];
const MESSAGES: usize = 4;
const FOLLOW: &str = "xread block 0 streams log 0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    Polite,
    SlowSender,
    SlowReader,
    Frozen,
    Blocked,
    Subscribed,
    Large,
    Reconnecting,
    /// It sends a write with a large reply, and reads that late.
    Taker,
}

/// What the clients share.
#[derive(Default)]
pub(super) struct Crowd {
    nodes: Vec<MachineId>,
    patience: Duration,
    /// The longest pause of a polite client. Some runs last so long that a node could mistake a slow client for a frozen one.
    pause_ms_max: u64,
    /// The value of the key `blob`, and of the entry that comes to the stream `log`.
    blob: Value,
    messages: Vec<Value>,
    /// The replies that workers have yet to get.
    jobs: RefCell<Vec<Vec<u8>>>,
    subscribers: Cell<u64>,
    subscribed: Signal,
    /// Clients with work left. Slow readers and frozen clients do not count: they stay until the others are done.
    working: Cell<u64>,
    done: Signal,
    /// Clients that have not left.
    pub present: Cell<u64>,
    pub answered: Cell<u64>,
    pub acknowledged: Cell<u64>,
    pub failures: RefCell<Vec<String>>,
}

fn value_of(prng: &mut Prng, bytes_min: u64, bytes_max: u64) -> Value {
    let mut value = vec![0; prng.between(bytes_min, bytes_max) as usize];
    prng.fill(&mut value);
    value.into()
}

impl Crowd {
    /// Starts so many clients of each habit.
    pub(super) fn start(io: &Io, nodes: Vec<MachineId>, habits: Vec<(Habit, u64)>, mut prng: Prng) -> Rc<Crowd> {
        let frozen = habits.iter().find(|(habit, _)| *habit == Habit::Frozen).map_or(0, |(_, count)| *count);
        let mut messages: Vec<Value> = (0..MESSAGES).map(|_| value_of(&mut prng, 1, 8_000)).collect();
        messages[prng.below(MESSAGES as u64) as usize] = value_of(&mut prng, 20_000, 400_000);
        let (blob, patience) = (value_of(&mut prng, 100_000, 400_000), PATIENCE + PATIENCE_PER_FROZEN * frozen as u32);
        let pause_ms_max = if prng.one_in(5) { 4_000 } else { 400 };
        let crowd = Rc::new(Crowd { nodes, patience, pause_ms_max, blob, messages, ..Crowd::default() });
        let mut first = Client { crowd: crowd.clone(), io: io.clone(), node: crowd.nodes[0], port: Port::Redis, name: String::new(), prng };
        first.another("loader", 0).work(async move |client| {
            for port in [Port::Native, Port::Redis] {
                client.port = port;
                let mut connection = client.connect().await?;
                client.store(&mut connection, "blob", &client.crowd.blob, PROMPT).await?;
            }
            habits.into_iter().for_each(|(habit, count)| client.start_all(habit, count));
            Ok(())
        });
        crowd
    }

    async fn until_done(&self) {
        self.done.until(|| self.working.get() == 0).await;
    }
}

struct Client {
    crowd: Rc<Crowd>,
    io: Io,
    node: MachineId,
    port: Port,
    /// Also its key.
    name: String,
    prng: Prng,
}

// Starting clients.
impl Client {
    /// Most clients use the same node, so that its account fills.
    fn another(&mut self, role: &str, number: u64) -> Client {
        let node = if self.prng.one_in(3) { *self.prng.pick(&self.crowd.nodes).expect("there is a node") } else { self.crowd.nodes[0] };
        let (crowd, io) = (self.crowd.clone(), self.io.clone());
        Client { crowd, io, node, port: Port::Redis, name: format!("{role}-{number}"), prng: self.prng.fork() }
    }

    fn on_any_port(mut self) -> Client {
        if self.prng.one_in(3) {
            self.port = if self.prng.one_in(2) { Port::Memcached } else { Port::Native };
        }
        self
    }

    fn start_all(&mut self, habit: Habit, count: u64) {
        let burst = Duration::from_millis(self.prng.between(100, 1_000));
        for number in 0..count {
            match habit {
                Habit::Polite => self.another("polite", number).on_any_port().work(Client::polite),
                Habit::SlowSender => self.another("slow-sender", number).on_any_port().work(Client::slow_sender),
                Habit::SlowReader => self.another("slow-reader", number).on_any_port().spawn(Client::slow_reader),
                Habit::Frozen => self.another("frozen", number).on_any_port().spawn(Client::frozen),
                Habit::Blocked if number.is_multiple_of(4) => self.another("worker", number).work(Client::worker),
                Habit::Blocked if number % 8 == 1 => self.another("poller", number).work(Client::poller),
                Habit::Blocked => self.another("follower", number).work(Client::follower),
                Habit::Subscribed => self.another("subscriber", number).work(Client::subscriber),
                Habit::Large => self.another("large", number).on_any_port().work(async move |client| client.large(burst).await),
                Habit::Taker => self.another("taker", number).work(async move |client| client.taker(burst).await),
                Habit::Reconnecting => self.another("reconnecting", number).on_any_port().work(Client::reconnecting),
            }
        }
        match habit {
            Habit::Blocked => self.another("producer", 0).work(async move |client| client.producer(burst, count.div_ceil(4)).await),
            Habit::Subscribed => self.another("publisher", 0).work(async move |client| client.publisher(burst, count).await),
            _ => {}
        }
    }

    fn spawn(mut self, habit: impl AsyncFnOnce(&mut Client) -> Checked + 'static) {
        self.crowd.present.update(|count| count + 1);
        drop(self.io.clone().spawn(Class::Foreground, async move {
            let who = format!("{} at the {:?} port of node {}", self.name, self.port, self.node.0 + 1);
            if let Err(why) = habit(&mut self).await {
                self.crowd.failures.borrow_mut().push(format!("{who} {why}"));
            }
            self.crowd.present.update(|count| count - 1);
        }));
    }

    /// Starts a client that the run waits for.
    fn work(self, habit: impl AsyncFnOnce(&mut Client) -> Checked + 'static) {
        self.crowd.working.update(|count| count + 1);
        self.spawn(async move |client| {
            let checked = habit(client).await;
            client.crowd.working.update(|count| count - 1);
            client.crowd.done.raise();
            checked
        });
    }
}

// Steps.
impl Client {
    async fn within<T>(&self, limit: Duration, what: &str, step: impl Future<Output = Checked<T>>) -> Checked<T> {
        let checked = self.io.within(limit, step).await.unwrap_or_else(|| Err(format!("waited for more than {limit:?}")));
        checked.map_err(|why| format!("{why} ({what})"))
    }

    async fn connect(&self) -> Checked<Connection> {
        self.within(PROMPT, "connecting", Connection::open(&self.io, self.node, self.port)).await
    }

    async fn pause(&mut self, ms_max: u64) {
        self.io.sleep(Duration::from_millis(self.prng.below(ms_max))).await;
    }

    async fn exchange(&self, connection: &mut Connection, limit: Duration, what: &str) -> Checked {
        self.within(limit, what, connection.exchange()).await?;
        self.crowd.answered.update(|count| count + std::mem::take(&mut connection.requests));
        Ok(())
    }

    /// Writes a value, and reads it back.
    async fn store(&self, connection: &mut Connection, key: &str, value: &Value, limit: Duration) -> Checked {
        connection.set(key, value);
        self.exchange(connection, limit, &format!("a write of {} bytes", value.len())).await?;
        self.crowd.acknowledged.update(|count| count + 1);
        self.fetch(connection, key, value, limit).await
    }

    async fn fetch(&self, connection: &mut Connection, key: &str, value: &Value, limit: Duration) -> Checked {
        connection.get(key, value);
        self.exchange(connection, limit, &format!("a read of {} bytes", value.len())).await
    }

    /// Keeps the connection until all work is done. It must still be served then.
    fn stay(&mut self, mut connection: Connection, pong: &'static str) -> Checked {
        Client { name: self.name.clone(), node: self.node, ..self.another("", 0) }.spawn(async move |client| {
            client.crowd.until_done().await;
            connection.command("ping", None, pong);
            client.exchange(&mut connection, PROMPT, "the last PING").await
        });
        Ok(())
    }

    /// Begins something that holds memory at the node, and does not finish it.
    async fn abandon(&mut self, connection: &mut Connection, upload_bytes: usize, reply_bytes: usize) -> Checked {
        let blob = &self.crowd.blob;
        match self.prng.below(if self.port == Port::Redis { 8 } else { 4 }) {
            0 | 1 => {
                connection.set("abandoned", &vec![0; upload_bytes]);
                return connection.send(self.prng.below(upload_bytes as u64) as usize).await;
            }
            2 | 3 => (0..=reply_bytes / blob.len()).for_each(|_| connection.get("blob", blob)),
            4 => {
                connection.command("multi", None, "");
                (0..=upload_bytes / 2 / blob.len()).for_each(|_| connection.set("abandoned", blob));
            }
            5 => connection.command("subscribe news", None, ""),
            6 => connection.command(FOLLOW, None, ""),
            _ => connection.command("brpop empty void 0", None, ""),
        }
        connection.send(usize::MAX).await
    }
}

// Habits.
impl Client {
    async fn polite(&mut self) -> Checked {
        let (mut connection, has_pages) = (self.connect().await?, self.prng.one_in(4));
        for _ in 0..6 {
            self.pause(self.crowd.pause_ms_max).await;
            let is_page = has_pages && self.prng.one_in(3);
            let (bytes_max, limit) = if is_page { (60_000, self.crowd.patience) } else { (300, PROMPT) };
            let value = value_of(&mut self.prng, 1, bytes_max);
            self.store(&mut connection, &self.name, &value, limit).await?;
            if !is_page {
                (0..8).for_each(|_| connection.get(&self.name, &value));
                self.exchange(&mut connection, PROMPT, "a pipeline of small reads").await?;
            }
            if !is_page && self.port == Port::Redis {
                connection.command(&format!("getdel {}", self.name), None, "");
                connection.expect_bulk(&value);
                self.exchange(&mut connection, PROMPT, "a write with a small reply").await?;
            }
        }
        Ok(())
    }

    async fn slow_sender(&mut self) -> Checked {
        let (mut connection, value, patience) = (self.connect().await?, value_of(&mut self.prng, 20_000, 300_000), self.crowd.patience);
        self.pause(500).await;
        connection.set(&self.name, &value);
        self.within(patience, "an upload", connection.send_slowly()).await?;
        self.exchange(&mut connection, patience, "the reply to an upload").await?;
        self.fetch(&mut connection, &self.name, &value, patience).await
    }

    async fn slow_reader(&mut self) -> Checked {
        let (mut connection, crowd) = (self.connect().await?, &self.crowd);
        (0..PIPELINE_BYTES / crowd.blob.len()).for_each(|_| connection.get("blob", &crowd.blob));
        self.within(PROMPT, "sending a pipeline", connection.send(usize::MAX)).await?;
        while crowd.working.get() > 0 && connection.expects_more() {
            self.within(crowd.patience, "the next bytes of a pipeline", connection.read_slowly()).await?;
        }
        Ok(())
    }

    /// The node may disconnect it.
    async fn frozen(&mut self) -> Checked {
        let (mut connection, crowd) = (self.connect().await?, self.crowd.clone());
        self.pause(300).await;
        race(async { drop(self.abandon(&mut connection, 3 << 20, PIPELINE_BYTES).await) }, crowd.until_done()).await;
        crowd.until_done().await;
        Ok(())
    }

    async fn reconnecting(&mut self) -> Checked {
        for _ in 0..4 {
            self.pause(500).await;
            let (mut connection, value) = (self.connect().await?, value_of(&mut self.prng, 1, 300));
            self.store(&mut connection, &self.name, &value, PROMPT).await?;
            let (io, stay) = (self.io.clone(), Duration::from_micros(1 << self.prng.below(18)));
            io.within(stay, self.abandon(&mut connection, 200_000, 400_000)).await.transpose()?;
            io.sleep(stay).await;
        }
        Ok(())
    }

    /// All large clients begin at the same moment.
    async fn large(&mut self, burst: Duration) -> Checked {
        let (mut connection, value, patience) = (self.connect().await?, value_of(&mut self.prng, 100_000, 300_000), self.crowd.patience);
        self.io.sleep(burst).await;
        if self.port != Port::Redis || !self.prng.one_in(3) {
            return self.store(&mut connection, &self.name, &value, patience).await;
        }
        let parts: Vec<Value> = value.chunks(50_000).map(Value::from).collect();
        connection.command("multi", None, "+OK\r\n");
        for (at, part) in parts.iter().enumerate() {
            connection.command(&format!("set {}:{at}", self.name), Some(part), "+QUEUED\r\n");
        }
        connection.command("exec", None, &format!("*{}\r\n{}", parts.len(), "+OK\r\n".repeat(parts.len())));
        let keys: String = (0..parts.len()).map(|at| format!(" {}:{at}", self.name)).collect();
        connection.command(&format!("mget{keys}"), None, &format!("*{}\r\n", parts.len()));
        parts.iter().for_each(|part| connection.expect_bulk(part));
        self.exchange(&mut connection, patience, "a transaction and MGET").await
    }

    /// All takers begin at the same moment. Each counts its runs under its own key, which may lie in another partition than the blob.
    async fn taker(&mut self, burst: Duration) -> Checked {
        let (mut connection, crowd, name) = (self.connect().await?, self.crowd.clone(), self.name.clone());
        self.io.sleep(burst).await;
        let script = format!("eval redis.call('incr',KEYS[2])return(redis.call('get',KEYS[1])) 2 blob {name}");
        match self.prng.below(7) {
            5 | 6 => {
                let mut native = Connection::open(&self.io, self.node, Port::Native).await?;
                native.call(script, &crowd.blob);
                native.send(usize::MAX).await?;
                self.io.sleep(PROMPT).await;
                self.exchange(&mut native, crowd.patience, "a native call with a large reply").await?;
                return self.fetch(&mut connection, &name, &Value::from(*b"1"), PROMPT).await;
            }
            0 => {
                connection.command(&format!("incr {name}"), None, ":1\r\n");
                connection.command("getex blob", None, "");
            }
            1 => connection.command(&script, None, ""),
            2 => {
                connection.command(&format!("incr {name}"), None, ":1\r\n");
                connection.command(&format!("blpop {name}:jobs 0"), None, &format!("*2\r\n${}\r\n{name}:jobs\r\n", name.len() + 5));
                connection.send(usize::MAX).await?;
                let mut producer = self.connect().await?;
                producer.command(&format!("rpush {name}:jobs"), Some(&crowd.blob), ":1\r\n");
                self.exchange(&mut producer, crowd.patience, "RPUSH").await?;
            }
            kind => {
                connection.command(&if kind == 3 { format!("watch {name}") } else { "unwatch".to_owned() }, None, "+OK\r\n");
                connection.command("multi", None, "+OK\r\n");
                connection.command(&format!("incr {name}"), None, "+QUEUED\r\n");
                connection.command("get blob", None, "+QUEUED\r\n");
                connection.command("exec", None, "*2\r\n:1\r\n");
            }
        }
        connection.expect_bulk(&crowd.blob);
        connection.send(usize::MAX).await?;
        self.io.sleep(PROMPT).await;
        connection.command(&format!("get {name}"), None, "$1\r\n1\r\n");
        self.exchange(&mut connection, crowd.patience, "a write with a large reply").await
    }

    /// Adds one job for each worker, and the entry for the followers.
    async fn producer(&mut self, burst: Duration, workers: u64) -> Checked {
        let mut connection = self.connect().await?;
        self.io.sleep(burst).await;
        for job in 0..workers {
            let queue = *self.prng.pick(&QUEUES).expect("there is a queue");
            self.crowd.jobs.borrow_mut().push(encoded(&[vec![queue, &job.to_string()]]));
            let reply = self.within(PROMPT, "LPUSH", connection.ask(&format!("lpush {queue} {job}"), None)).await?;
            check_count(&reply, 1..=job + 1)?;
        }
        connection.command("xadd log 1-1 field", Some(&self.crowd.blob), "$3\r\n1-1\r\n");
        self.exchange(&mut connection, self.crowd.patience, "XADD").await
    }

    async fn worker(&mut self) -> Checked {
        let mut connection = self.connect().await?;
        let reply = self.within(PATIENCE, "BRPOP", connection.ask(&format!("brpop {} 0", QUEUES.join(" ")), None)).await?;
        let at = self.crowd.jobs.borrow().iter().position(|job| *job == reply);
        self.crowd.jobs.borrow_mut().swap_remove(at.ok_or_else(|| format!("got `{}`, which is no open job", shown(&reply)))?);
        self.stay(connection, "+PONG\r\n")
    }

    async fn poller(&mut self) -> Checked {
        let mut connection = self.connect().await?;
        for _ in 0..4 {
            connection.command("xread block 300 streams idle quiet still 0 0 0", None, "*-1\r\n");
            self.exchange(&mut connection, Duration::from_millis(300) + PROMPT, "XREAD with a timeout").await?;
        }
        Ok(())
    }

    async fn follower(&mut self) -> Checked {
        let mut connection = self.connect().await?;
        connection.command(FOLLOW, None, "*1\r\n*2\r\n$3\r\nlog\r\n*1\r\n*2\r\n$3\r\n1-1\r\n*2\r\n$5\r\nfield\r\n");
        connection.expect_bulk(&self.crowd.blob);
        self.exchange(&mut connection, PATIENCE + self.crowd.patience, "XREAD").await?;
        self.stay(connection, "+PONG\r\n")
    }

    async fn publisher(&mut self, burst: Duration, subscribers: u64) -> Checked {
        let (mut connection, crowd) = (self.connect().await?, &self.crowd);
        crowd.subscribed.until(|| crowd.subscribers.get() == subscribers).await;
        self.io.sleep(burst).await;
        for message in &crowd.messages {
            let reply = self.within(crowd.patience, "PUBLISH", connection.ask("publish news", Some(message))).await?;
            // Frozen and reconnecting clients may subscribe too.
            check_count(&reply, subscribers..)?;
        }
        self.stay(connection, "+PONG\r\n")
    }

    async fn subscriber(&mut self) -> Checked {
        let (mut connection, crowd) = (self.connect().await?, &self.crowd);
        let (command, reply, header) = if self.prng.one_in(4) {
            ("psubscribe n*", "*3\r\n$10\r\npsubscribe\r\n$2\r\nn*\r\n:1\r\n", "*4\r\n$8\r\npmessage\r\n$2\r\nn*\r\n$4\r\nnews\r\n")
        } else {
            ("subscribe news", "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n", "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n")
        };
        connection.command(command, None, reply);
        self.exchange(&mut connection, PROMPT, command).await?;
        crowd.subscribers.update(|count| count + 1);
        crowd.subscribed.raise();
        for message in &crowd.messages {
            connection.expect(header);
            connection.expect_bulk(message);
            self.exchange(&mut connection, PATIENCE + crowd.patience, "a message").await?;
        }
        self.stay(connection, "*2\r\n$4\r\npong\r\n$0\r\n\r\n")
    }
}

fn check_count(reply: &[u8], range: impl RangeBounds<u64> + Debug) -> Checked {
    let count = str::from_utf8(reply).ok().and_then(|text| text.strip_prefix(':')?.trim_end().parse().ok());
    count.filter(|count| range.contains(count)).map(drop).ok_or_else(|| format!("got `{}` instead of a count in {range:?}", shown(reply)))
}

//! `ringkv import --follow`: the node ends up with what the source has, whichever connection breaks.

use super::{Redis, assert_same};
use crate::common::typed::Typed;
use crate::common::{BINARY, Folder, Node, PATIENCE, becomes, run};
use ringkv::io::host::{self, Nudge};
use ringkv::wire::reply::Reply;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

/// A running import.
pub(super) struct Follower {
    child: Child,
    lines: mpsc::Receiver<String>,
    said: String,
}

impl Follower {
    pub(super) fn start(url: &str, node: SocketAddr, flags: &[&str]) -> Follower {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        let mut command = Command::new(BINARY);
        command.args(["import", "--follow", url, "--port", &node.port().to_string()]).args(flags).stdin(Stdio::null());
        let child = command.stderr(writer.try_clone().expect("a pipe")).stdout(writer).spawn().expect("the binary starts");
        let (tell, lines) = mpsc::channel();
        std::thread::spawn(move || BufReader::new(reader).lines().map_while(Result::ok).try_for_each(|line| tell.send(line)));
        Follower { child, lines, said: String::new() }
    }

    pub(super) fn in_sync(source: &Redis, node: &Node, flags: &[&str]) -> Follower {
        let mut follower = Follower::start(&format!("redis://{}", source.address), node.redis, flags);
        follower.awaits("in sync");
        follower
    }

    /// Ends it with a signal; all that it said.
    pub(super) fn stop(self, code: i32) -> String {
        self.nudge(Nudge::Terminate);
        self.ends(code)
    }

    pub(super) fn awaits(&mut self, part: &str) {
        loop {
            let line = self.lines.recv_timeout(PATIENCE).unwrap_or_else(|_| panic!("no line has `{part}`:\n{}", self.said));
            self.said += &format!("{line}\n");
            if line.contains(part) {
                return;
            }
        }
    }

    pub(super) fn nudge(&self, nudge: Nudge) {
        host::nudge(self.child.id(), nudge).expect("it runs");
    }

    /// Waits for the end with this exit code; all that it said.
    pub(super) fn ends(mut self, code: i32) -> String {
        assert!(becomes(PATIENCE, || self.child.try_wait().expect("it is our child").is_some()), "it does not end:\n{}", self.said);
        let said = self.said.clone() + &self.lines.iter().collect::<Vec<_>>().join("\n");
        assert_eq!(self.child.wait().expect("it has ended").code(), Some(code), "{said}");
        said
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Where a connection to the node breaks at the next transaction.
#[derive(Clone, Copy)]
enum Break {
    /// The node runs it, and its answer is lost.
    AfterExec,
    /// Its end stays on the way until `deliver` is called.
    BeforeExec,
}

#[derive(Default)]
struct Plan {
    next: Option<Break>,
    late: Option<(TcpStream, Vec<u8>)>,
}

/// Passes connections on to a node.
struct Relay {
    address: SocketAddr,
    plan: Arc<Mutex<Plan>>,
}

impl Relay {
    fn start(node: SocketAddr) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let relay = Relay { address: listener.local_addr().expect("it is bound"), plan: Arc::default() };
        let plan = relay.plan.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let (server, plan) = (TcpStream::connect(node).expect("the node listens"), plan.clone());
                let [mut from, mut to] = [&server, &client].map(|stream| stream.try_clone().expect("a stream is cloned"));
                to.set_nodelay(true).and_then(|()| from.set_nodelay(true)).expect("they are sockets");
                // It goes on reading after the client has gone, so that the node's connection stays open.
                std::thread::spawn(move || std::io::copy(&mut from, &mut to).or_else(|_| std::io::copy(&mut from, &mut std::io::sink())));
                std::thread::spawn(move || Relay::pass(client, server, &plan));
            }
        });
        relay
    }

    fn pass(mut client: TcpStream, mut server: TcpStream, plan: &Mutex<Plan>) {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(len @ 1..) = client.read(&mut buffer) {
            let (bytes, mut plan) = (&buffer[..len], plan.lock().expect("nobody panics with it"));
            let planned = plan.next.take_if(|_| bytes.windows(4).any(|word| word == b"EXEC"));
            if planned.is_some() {
                let _ = client.shutdown(Shutdown::Both);
            }
            if let Some(Break::BeforeExec) = planned {
                plan.late = Some((server, bytes.to_vec()));
                return;
            }
            drop(plan);
            let _ = server.write_all(bytes);
        }
    }

    fn breaks(&self, how: Break) {
        self.plan.lock().expect("nobody panics with it").next = Some(how);
    }

    fn deliver(&self) {
        if let Some((mut server, bytes)) = self.plan.lock().expect("nobody panics with it").late.take() {
            server.write_all(&bytes).expect("the node reads");
        }
    }
}

/// Writes of which none may be applied twice.
fn work(source: &mut Typed) {
    let script = b"redis.call('zadd', 'jobs', redis.call('incr', 'id'), redis.call('xadd', 'events', 'maxlen', '~', 9, '*', 'a', 1))";
    for _ in 0..20 {
        assert_eq!(source.reply(&[b"eval", script, b"0"]), Reply::Null);
        let lines = ["multi", "rpush list x", "select 5", "incr count", "select 0", "append text y", "exec", "set lock 1 px 500000"];
        lines.iter().for_each(|line| _ = source.type_in(line));
    }
}

#[test]
fn nothing_is_lost_or_applied_twice_when_connections_break() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), Redis::start(&["--repl-backlog-size", "64kb"]));
    let node = Node::start(&folder.data(), &[]);
    let (mut source, mut target, relay) = (Typed::connect(redis.address), Typed::connect(node.redis), Relay::start(node.redis));
    work(&mut source);
    let mut follower = Follower::start(&format!("redis://{}", redis.address), relay.address, &[]);
    follower.awaits("in sync");

    // The source's backlog has the writes of a short break, but not those of a long one.
    for (bytes, line) in [(200_000, "copying the source again"), (1, "the source goes on")] {
        follower.nudge(Nudge::Pause);
        source.type_in("client kill type replica");
        (0..5).for_each(|_| _ = source.reply(&[b"set", b"filler", &vec![b'x'; bytes]]));
        source.type_in(if bytes == 1 { "incr id" } else { "del text" });
        follower.nudge(Nudge::Resume);
        follower.awaits(line);
        follower.awaits("in sync");
    }
    for how in [Break::AfterExec, Break::BeforeExec] {
        relay.breaks(how);
        work(&mut source);
        follower.awaits("the node answers again");
        relay.deliver();
    }

    // These keys would have expired on the node before it learns that they live on.
    source.type_in("hset session a 1");
    follower.nudge(Nudge::Pause);
    let lines = ["multi", "pexpire session 20", "hset session b 2", "pexpire session 900000", "exec", "set near 1 px 9000"];
    lines.iter().for_each(|line| _ = source.type_in(line));
    host::sleep(Duration::from_millis(30));
    work(&mut source);
    follower.nudge(Nudge::Terminate);
    follower.nudge(Nudge::Resume);
    let said = follower.ends(0);
    assert!(said.contains("the node has all writes") && said.contains("commands applied"), "{said}");
    assert_eq!(said.matches("copying the source again").count(), 1, "{said}");
    let Reply::Int(near_ms) = target.type_in("pttl near") else { panic!("no time") };
    assert!(near_ms <= 9_000, "a held deadline is released at the end: {near_ms}");
    source.type_in("del near");
    target.type_in("del near");
    assert_same(&mut source, &mut target);
}

#[test]
fn one_database_is_followed_until_the_source_is_idle() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), Redis::start(&["--repl-diskless-sync", "no"]));
    let node = Node::start(&folder.data(), &[]);
    let (mut source, mut target) = (Typed::connect(redis.address), Typed::connect(node.redis));
    work(&mut source);
    ["set mine 1", "select 5", "set stale 1"].iter().for_each(|line| _ = target.type_in(line));
    let url = format!("redis://{}/5", redis.address);
    assert!(Follower::start(&url, node.redis, &[]).ends(1).contains("the node has 1 keys in database 5"));
    Follower::start(&url, node.redis, &["--delete", "--until-idle", "200ms"]).ends(0);
    assert_eq!(source.all(5), target.all(5));
    assert_eq!(target.all(0).len(), 1, "other databases stay as they are");
}

#[test]
fn a_source_that_forbids_psync_is_told_with_the_other_way() {
    needs!("redis-server");
    let (folder, redis) = (Folder::new(), Redis::start(&["--rename-command", "PSYNC", ""]));
    let node = Node::start(&folder.data(), &[]);
    let (mut source, mut target) = (Typed::connect(redis.address), Typed::connect(node.redis));
    source.type_in("acl setuser reader on >secret ~* +@all -replconf");
    target.type_in("set mine 1");
    for url in [format!("redis://{}", redis.address), format!("redis://reader:secret@{}", redis.address), format!("redis://{}", node.redis)]
    {
        let said = run(&["import", "--follow", &url, "--delete", "--port", &node.redis.port().to_string()]);
        assert!(said.code == 1 && said.err.contains("cannot be followed") && said.err.contains("two passes"), "{said:?}");
    }
    assert_eq!(target.type_in("dbsize"), Reply::Int(1), "nothing is deleted before a snapshot comes");
}

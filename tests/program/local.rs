//! `ringkv local`: a cluster in one terminal, as the README shows it.

use crate::common::{BINARY, Ended, Folder, PATIENCE, becomes, free_ports, run};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

const NODES: u16 = 3;

/// A first port whose cluster finds all of its own free.
fn free_port() -> u16 {
    let above: Vec<u16> = (0..NODES).flat_map(|node| [0, 77, 78, 79, 80, 90].map(|port| 100 * node + port)).collect();
    free_ports(1, &above)[0]
}

/// `ringkv local`, which is told to end when the test does.
struct Local {
    child: Child,
    first: u16,
    /// Of each node, by its line.
    pids: Vec<String>,
}

impl Local {
    fn start(dir: &Path, first: u16) -> Local {
        let (nodes, port) = (NODES.to_string(), first.to_string());
        let mut command = Command::new(BINARY);
        command.args(["local", "--nodes", &nodes, "--port", &port, "--dir"]).arg(dir);
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let mut local = Local { child, first, pids: Vec::new() };
        let mut lines = BufReader::new(local.child.stdout.take().unwrap()).lines();
        for node in 1..=NODES {
            let line = lines.next().expect("a line a node").unwrap();
            let port = first + 100 * (node - 1);
            let rest = line.strip_prefix(&format!("node {node} pid=")).unwrap_or_else(|| panic!("{line}"));
            let (pid, rest) = rest.split_once(' ').unwrap();
            let data = dir.join(format!("node{node}"));
            let [native, admin, redis, sentinel] = [0, 80, 79, 77].map(|above| format!("127.0.0.1:{}", port + above));
            let said = format!("native={native} admin={admin} redis={redis} sentinel={sentinel} data={}", data.display());
            assert_eq!(rest, said);
            local.pids.push(pid.to_owned());
        }
        assert_eq!(lines.next().unwrap().unwrap(), "ready");
        // What it says later is taken in.
        std::thread::spawn(move || lines.for_each(drop));
        local
    }

    fn ask(&self, node: u16, words: &[&str]) -> Ended {
        run(&[words, &["--port", &(self.first + 100 * (node - 1)).to_string()]].concat())
    }
}

fn signal(name: &str, pid: &str) -> bool {
    Command::new("kill").args([name, pid]).stderr(Stdio::null()).status().unwrap().success()
}

impl Drop for Local {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            signal("-INT", &self.child.id().to_string());
            let _ = self.child.wait();
        }
    }
}

#[test]
fn what_is_put_on_one_node_is_got_from_another_when_one_is_killed_too() {
    let folder = Folder::in_memory();
    let local = Local::start(folder.path(), free_port());
    let all = ["put", "greeting", "hello", "--level", "all"];
    // Until all have heard that the cluster is founded.
    assert!(becomes(PATIENCE, || local.ask(1, &all).code == 0), "it is never whole");
    assert_eq!(local.ask(2, &["get", "greeting"]).out, "hello");
    assert!(signal("-KILL", &local.pids[1]));
    assert_eq!(local.ask(3, &["get", "greeting"]).out, "hello");
    assert_eq!(local.ask(3, &["put", "greeting", "again", "--level", "quorum"]).code, 0);
    assert_eq!(local.ask(1, &["get", "greeting"]).out, "again");
    assert!(becomes(PATIENCE, || local.ask(1, &all).err.contains("3 replicas needed, 2 alive")), "nobody misses the dead");
    // The kernel holds the ports of killed nodes for a moment. They come back with all of them.
    assert!(signal("-KILL", &local.child.id().to_string()) && signal("-KILL", &local.pids[0]) && signal("-KILL", &local.pids[2]));
    let mut local = Local::start(folder.path(), local.first);
    assert!(signal("-INT", &local.child.id().to_string()));
    assert!(local.child.wait().unwrap().success());
    assert!(local.pids.iter().all(|pid| !signal("-0", pid)), "its nodes end with it");
}

#[test]
fn torture_says_how_it_goes_and_ends_with_what_was_lost() {
    let folder = Folder::in_memory();
    let (port, dir) = (free_port().to_string(), folder.path().to_string_lossy().into_owned());
    let ended = run(&["local", "--nodes", "3", "--port", &port, "--dir", &dir, "--torture", "--seconds", "8"]);
    let last = ended.out.lines().last().unwrap_or_default();
    let told = last.strip_prefix("acknowledged ").and_then(|rest| rest.split_once(" · "));
    let (acknowledged, rest) = told.unwrap_or_else(|| panic!("{ended:?}"));
    assert!(ended.code == 0 && rest.starts_with("lost 0 · wrong 0 · longest gap "), "{ended:?}");
    assert!(acknowledged.replace(',', "").parse::<u64>().unwrap() > 0, "{last}");
    assert!(!ended.err.contains("gossip runs under") && !ended.err.contains("try:"), "no hints of each node: {}", ended.err);
}

#[test]
fn a_node_runs_without_its_redis_port_where_another_program_has_it() {
    let folder = Folder::in_memory();
    let port = free_port();
    let _other = std::net::TcpListener::bind(("127.0.0.1", port + 79)).unwrap();
    let mut command = Command::new(BINARY);
    command.args(["local", "--nodes", "1", "--port", &port.to_string(), "--dir"]).arg(folder.path());
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut local = Local { child, first: port, pids: Vec::new() };
    let mut warnings = BufReader::new(local.child.stderr.take().unwrap()).lines();
    assert!(warnings.next().unwrap().unwrap().contains(&format!("port {} is in use, so node 1 serves no Redis clients", port + 79)));
    let mut lines = BufReader::new(local.child.stdout.take().unwrap()).lines();
    let node = lines.next().unwrap_or_else(|| panic!("it has ended: {:?}", warnings.by_ref().collect::<Vec<_>>())).unwrap();
    assert!(node.contains(&format!("native=127.0.0.1:{port} ")) && !node.contains("redis="), "{node}");
    assert_eq!(lines.next().unwrap().unwrap(), "ready");
    assert_eq!(local.ask(1, &["put", "greeting", "hello"]).code, 0);
}

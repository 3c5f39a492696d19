//! Runs the commands of the README and of other pages in an empty folder, and compares their output with what the page says.
//!
//! - A block `sh` holds commands. The comment behind a command is its output. After `like` stands an example, whose numbers may differ.
//!   `…` is any output of a command that succeeds.
//! - A command that ends with `&` runs in the background, `kill $!` ends the last of those, and `kill -9 4713` kills node 3.
//! - `cargo run --release` starts a program in place of the one before it. A block `text` is what it prints; process ids may differ.
//!
//! The built programs stand in for `cargo`, and free ports for those of the pages. `free_ports` claims them against other processes, too.

use crate::common::{BINARY, Folder, PATIENCE, becomes, free_ports};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

const README: &str = include_str!("../../README.md");
const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// The first port of the README; the others lie above it: native, Redis, admin and gossip of three nodes.
const PORT: u16 = 7400;
const ABOVE: [u16; 23] = [0, 77, 78, 79, 80, 90, 100, 177, 178, 179, 180, 190, 200, 277, 278, 279, 280, 290, 300, 379, 390, 400, 479];
/// Its port for Redis clients, and those of real Redis servers: each with the place where this test has it.
const REDIS_ABOVE: u16 = 85;
const OTHERS: [(u16, u16); 3] = [(7379, REDIS_ABOVE), (6390, 86), (6391, 87)];

/// Each port of the pages, and how far above the first one this test has it.
fn ports() -> impl Iterator<Item = (u16, u16)> {
    ABOVE.into_iter().map(|above| (PORT + above, above)).chain(OTHERS)
}

/// Language and text of each block of code, in order.
fn blocks(page: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    page.split("\n```").skip(1).step_by(2).map(|block| block.split_once('\n').expect("a block has lines"))
}

/// Whether a program printed what the README says.
fn is_as_said(said: &str, printed: &str) -> bool {
    let (said, is_example) = said.strip_prefix("like ").map_or((said, false), |example| (example, true));
    let varies = |word: &str| word.starts_with("pid=") || (is_example && word.starts_with(|first: char| first.is_ascii_digit()));
    let (said, printed): (Vec<&str>, Vec<&str>) = (said.split(' ').collect(), printed.split(' ').collect());
    said.len() == printed.len() && said.iter().zip(&printed).all(|(a, b)| a == b || (varies(a) && varies(b)))
}

/// A program that keeps running. It ends when this is dropped.
struct Running {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl Running {
    fn start(mut command: Command) -> Running {
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("the program starts");
        let out = BufReader::new(child.stdout.take().expect("piped"));
        let (tell, lines) = mpsc::channel();
        std::thread::spawn(move || out.lines().map_while(Result::ok).for_each(|line| drop(tell.send(line))));
        Running { child, lines }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg(self.child.id().to_string()).status();
        let _ = self.child.wait();
    }
}

/// Errors that promise that nothing has happened. The command is repeated, since a server may be starting or electing a leader.
const REFUSALS: [&str; 5] = ["CLUSTERDOWN ", "TRYAGAIN ", "LOADING ", "replicas needed", "Connection refused"];
/// Errors that leave open whether the command ran. The page starts again in an empty folder. Any other wrong output fails the test.
const DOUBTS: [&str; 5] = ["UNKNOWN ", "unknown whether", "no answer in time", "DeadlinePassed", "Server closed the connection"];
const ATTEMPTS_MAX: usize = 3;

struct InDoubt(String);

/// Follows pages as their reader does.
struct Reader {
    running: Option<Running>,
    background: Vec<Running>,
    /// What the last `ringkv` that was started printed, up to its ready line.
    greeting: Vec<String>,
    folder: Folder,
    /// Stands for `PORT`.
    port: u16,
    /// Each command has a shell of its own, which these lines begin.
    exports: String,
}

impl Reader {
    fn new() -> Reader {
        let folder = Folder::new();
        std::fs::create_dir(folder.path().join("target")).expect("a folder can be made");
        std::os::unix::fs::symlink(Path::new(BINARY).with_file_name(""), folder.path().join("target/release")).expect("a link can be made");
        let port = free_ports(1, &ports().map(|(_, above)| above).collect::<Vec<_>>())[0];
        let exports = format!("export RINGKV_ADDRESS=127.0.0.1:{PORT}\n");
        Reader { running: None, background: Vec::new(), greeting: Vec::new(), folder, port, exports }
    }

    fn of_pages(pages: &[&'static str]) -> Reader {
        let mut doubts = Vec::new();
        for _ in 0..ATTEMPTS_MAX {
            let mut reader = Reader::new();
            match pages.iter().try_for_each(|page| reader.follow_page(page)) {
                Ok(()) => return reader,
                Err(InDoubt(doubt)) => doubts.push(doubt),
            }
        }
        panic!("{}", doubts.join("\n"));
    }

    fn follow_page(&mut self, page: &'static str) -> Result<(), InDoubt> {
        for (language, text) in blocks(page) {
            if language == "sh" {
                text.lines().try_for_each(|line| self.follow(line))?;
            } else if language == "text" {
                let printed = self.greeting.join("\n");
                assert!(is_as_said(&self.with_ports(text), &printed), "the page says:\n{text}\nthe program prints:\n{printed}");
            }
        }
        Ok(())
    }

    /// The text with this test's ports in place of the page's.
    fn with_ports(&self, text: &str) -> String {
        // By way of a mark, for a new port may contain an old one.
        let marked = ports().fold(text.to_owned(), |text, (port, above)| text.replace(&port.to_string(), &format!("<{above}>")));
        ports().fold(marked, |text, (_, above)| text.replace(&format!("<{above}>"), &(self.port + above).to_string()))
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command.current_dir(self.folder.path()).args(["-c", &self.with_ports(&format!("{}{script}", self.exports))]);
        command
    }

    /// Starts a server. One that the page runs on the default ports gets them as flags, and is awaited.
    fn start(&mut self, line: &str) -> Running {
        let line = line.replace("--cores 0", &format!("--cores {}", crate::common::one_core()));
        if line.contains("--port") {
            return Running::start(self.shell(&format!("exec {line}")));
        }
        let others = if line.contains(" local ") { "" } else { "--admin-port 7480 --redis-port 7379" };
        let running = Running::start(self.shell(&format!("exec {line} --port {PORT} {others}")));
        self.greeting.clear();
        while !self.greeting.last().is_some_and(|line| line.starts_with("ready")) {
            self.greeting.push(running.lines.recv_timeout(PATIENCE).expect("the program gets ready"));
        }
        running
    }

    /// Runs a client's command. The condition of an `until` loop may fail for any reason, but not for ever.
    fn run(&self, line: &str) -> Result<(), InDoubt> {
        let (command, said) = line.split_once('#').map_or((line, ""), |(command, said)| (command, said.trim()));
        let script = match command.strip_prefix("until ") {
            Some(condition) => condition.replace("; do sleep 1; done", ""),
            None if line.starts_with("ringkv local") => format!("{command} --port {PORT}"),
            None if line.starts_with("loadgen") => format!("{command} --target ringkv://127.0.0.1:{PORT}"),
            None => command.to_owned(),
        };
        let (mut printed, mut is_success) = (String::new(), false);
        let is_answered = becomes(PATIENCE, || {
            let output = self.shell(&script).output().expect("there is a shell");
            (printed, is_success) = (String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into(), output.status.success());
            // redis-cli ends with code 0 after an error reply, and so does a pipe.
            let may_be_error = !is_success || line.starts_with("redis-cli") || line.contains('|');
            let is_refused = may_be_error && REFUSALS.iter().any(|refusal| printed.contains(refusal));
            if line.starts_with("until ") { is_success } else { !is_refused }
        });
        if is_answered && is_success && (is_as_said(said, printed.trim()) || said == "…" && !printed.starts_with("ERR ")) {
            return Ok(());
        }
        let failure = format!("the page says: {line}\nthe command prints: {printed}");
        assert!(DOUBTS.iter().any(|doubt| printed.contains(doubt)), "{failure}");
        Err(InDoubt(failure))
    }

    fn follow(&mut self, line: &str) -> Result<(), InDoubt> {
        match line.trim_end_matches("; wait $!").split(' ').collect::<Vec<_>>()[..] {
            ["cargo", "run", "--release", ref words @ ..] => {
                self.running = None;
                self.running = Some(self.start(&format!("target/release/ringkv {}", words.join(" ").trim_start_matches("-- "))));
            }
            ["cargo", "build" | "test", ..] => {}
            ["apt-get", ..] => are_known_packages(line),
            ["export", ..] => self.exports += &format!("{line}\n"),
            [.., "&"] => {
                let started = self.start(line.trim_end_matches('&'));
                self.background.push(started);
            }
            ["kill", "$!"] => drop(self.background.pop().expect("a command runs in the background")),
            ["kill", "-9", "$!"] => self.background.pop().expect("a command runs in the background").child.kill().expect("it is ours"),
            ["kill", "-9", "4713"] => {
                let pid = self.greeting.iter().find_map(|line| line.strip_prefix("node 3 pid=")?.split(' ').next());
                assert!(Command::new("kill").args(["-9", pid.expect("node 3 runs")]).status().is_ok_and(|status| status.success()));
            }
            ["loadgen", ..] if !Path::new(BINARY).with_file_name("loadgen").exists() => crate::skip::skip("loadgen is not built"),
            ["ringkv" | "redis-cli" | "loadgen" | "du" | "dd" | "echo" | "until", ..] => self.run(line)?,
            _ => panic!("no test knows what this does: {line}"),
        }
        Ok(())
    }
}

/// What the README has installed is what CI installs.
fn are_known_packages(line: &str) {
    let ci = std::fs::read_to_string(Path::new(ROOT).join(".ci/run")).expect("CI has a script");
    let known: BTreeSet<&str> = ci.split(|c: char| c.is_whitespace() || "()".contains(c)).collect();
    let packages = line.strip_prefix("apt-get install -y ").into_iter().flat_map(|packages| packages.split(' '));
    packages.for_each(|package| assert!(known.contains(package), "CI does not install {package}"));
}

#[test]
fn every_command_of_the_readme_prints_what_it_says() {
    let reader = Reader::of_pages(&[README]);
    assert!(reader.running.is_some() && reader.greeting.len() == 4, "the README starts three nodes");
}

#[test]
fn the_guide_runs_as_typed() {
    let reader = Reader::of_pages(&[include_str!("../../docs/guide.md")]);
    assert!(reader.background.is_empty() && reader.folder.path().join("guide.backup").exists());
}

#[test]
fn redis_is_replaced_and_comes_back_as_the_page_says() {
    if Command::new("redis-server").arg("--version").output().is_err() {
        return crate::skip::skip("redis-server is not installed");
    }
    // Its reader has tried the README in the same folder.
    let reader = Reader::of_pages(&[README, include_str!("../../docs/operations/replacing-redis.md")]);
    assert!(reader.background.len() == 2 && reader.folder.path().join("back.rdb").exists());
}

#[test]
fn the_examples_of_conflicts_run_as_typed() {
    let reader = Reader::of_pages(&[include_str!("../../docs/reference/conflicts.md")]);
    // A connection goes to the leader of the other databases and comes back, within one pipeline.
    for node in 0..3 {
        let mut answers = Vec::new();
        let is_answered = becomes(PATIENCE, || {
            let mut client = crate::common::typed::Typed::connect(([127, 0, 0, 1], reader.port + 100 * node + 79).into());
            let lines = "client setname me\r\nset k v\r\nselect 9\r\nscard ada\r\nselect 0\r\nget k\r\nselect 9\r\nclient getname";
            answers = [lines, "", "", "", "", "", "", ""].map(|line| client.try_ask(line)).to_vec();
            let mut pairs = answers.iter().zip(["+OK", "+OK", "+OK", ":3", "+OK", "v", "+OK", "me"]);
            let wrong = pairs.find(|(answer, expected)| answer != expected);
            assert!(wrong.is_none_or(|(answer, _)| answer.is_empty() || answer.starts_with("-CLUSTERDOWN ")), "{answers:?}");
            wrong.is_none()
        });
        assert!(is_answered, "{answers:?}");
    }
}

#[test]
fn the_runbooks_run_as_typed() {
    let reader = Reader::of_pages(&[include_str!("../../docs/operations/runbooks.md")]);
    assert!(reader.background.is_empty() && !reader.folder.path().join("ringkv-practice/node2/snapshots/monday").exists());
}

#[test]
fn two_tenants_are_set_up_as_typed() {
    let reader = Reader::of_pages(&[include_str!("../../docs/operations/tenants.md")]);
    assert!(reader.folder.path().join("ringkv-local/node1/audit/changes.log").exists());
}

#[test]
fn the_examples_of_strict_namespaces_run_as_typed() {
    Reader::of_pages(&[include_str!("../../docs/reference/strict.md")]);
}

//! The README as its reader meets it: its commands run in order in an empty folder, and what they print is compared with what it says.
//!
//! The test reads the README itself and relies on these habits of it:
//!
//! - A block `sh` holds commands. The comment behind a command is what it prints. After `like` stands an example, whose numbers may differ.
//!   `…` is any output of a command that succeeds.
//! - A command that ends with `&` runs in the background, `kill $!` ends the last of those, and `kill -9 4713` kills node 3.
//! - `cargo run --release` starts a program that keeps running, in place of the one before it.
//! - The next block `text` is what that program prints. Process ids may differ.
//!
//! The built program stands in for `cargo run`, under the name that the README's PATH line expects, and free ports stand in for the
//! default ones. Commands that install packages or run all tests are only compared with what the repository has.

use crate::common::{BINARY, Folder, PATIENCE, free_ports};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Instant;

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

/// The program that `cargo run` started, which is told to end when the next one begins, or the test is over.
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
    /// As Ctrl-C does.
    fn drop(&mut self) {
        let _ = Command::new("kill").args(["-INT", &self.child.id().to_string()]).status();
        let _ = self.child.wait();
    }
}

/// A command failed, and its repetition printed something unexpected. A command that times out may still take effect.
struct RanTwice(String);

const ATTEMPTS_MAX: usize = 3;

/// Who follows the README.
struct Reader {
    running: Option<Running>,
    background: Vec<Running>,
    /// Of node 3, once it was printed.
    pid: Option<String>,
    folder: Folder,
    /// Where the running program has the README's first port.
    port: u16,
    /// Each command has a shell of its own, which these lines begin.
    exports: String,
}

impl Reader {
    fn new() -> Reader {
        let folder = Folder::new();
        let built = folder.path().join("target/release");
        std::fs::create_dir_all(&built).expect("a folder can be made");
        std::os::unix::fs::symlink(BINARY, built.join("ringkv")).expect("a link can be made");
        Reader { running: None, background: Vec::new(), pid: None, folder, port: PORT, exports: String::new() }
    }

    /// Follows a page, and starts again in an empty folder if a command may have run twice.
    fn attempt(follow: impl Fn(&mut Reader) -> Result<(), RanTwice>) -> Reader {
        let mut failures = Vec::new();
        for _ in 0..ATTEMPTS_MAX {
            let mut reader = Reader::new();
            match follow(&mut reader) {
                Ok(()) => return reader,
                Err(RanTwice(failure)) => failures.push(failure),
            }
        }
        panic!("{}", failures.join("\n"));
    }

    /// Follows a page that begins with `ringkv local`.
    fn of_page(page: &'static str) -> Reader {
        Reader::attempt(|reader| reader.follow_page(page))
    }

    fn follow_page(&mut self, page: &'static str) -> Result<(), RanTwice> {
        for line in blocks(page).filter(|(language, _)| *language == "sh").flat_map(|(_, text)| text.lines()) {
            self.follow(line)?;
            while line.starts_with("cargo") && !self.next_line().expect("they get ready").starts_with("ready") {}
        }
        Ok(())
    }

    /// The text with this test's ports in place of the README's.
    fn with_ports(&self, text: &str) -> String {
        // By way of a mark, for a new port may contain an old one.
        let marked = ports().fold(text.to_owned(), |text, (port, above)| text.replace(&port.to_string(), &format!("<{above}>")));
        ports().fold(marked, |text, (_, above)| text.replace(&format!("<{above}>"), &(self.port + above).to_string()))
    }

    /// `cargo run --release -- WORDS`.
    fn start(&mut self, words: &str) {
        self.running = None;
        // Drawn right before they are used, since other tests draw, too.
        self.port = free_ports(1, &ports().map(|(_, above)| above).collect::<Vec<_>>())[0];
        let mut command = Command::new(BINARY);
        command.current_dir(self.folder.path()).args(words.split_whitespace()).args(["--port", &self.port.to_string()]);
        if words.is_empty() {
            command.args(["--admin-port", &(self.port + 80).to_string(), "--redis-port", &(self.port + REDIS_ABOVE).to_string()]);
        }
        self.running = Some(Running::start(command));
    }

    /// The next line that the running program prints.
    fn next_line(&mut self) -> Option<String> {
        let line = self.running.as_ref().expect("a program runs").lines.recv_timeout(PATIENCE).ok()?;
        if let Some(rest) = line.strip_prefix("node 3 pid=") {
            self.pid = rest.split(' ').next().map(str::to_owned);
        }
        Some(line)
    }

    /// A block `text`.
    fn expect_lines(&mut self, text: &str) {
        for said in self.with_ports(text).lines() {
            let printed = self.next_line().unwrap_or_else(|| panic!("the program never says: {said}"));
            assert!(is_as_said(said, &printed), "the README says: {said}\nthe program:    {printed}");
        }
    }

    /// A command of the client.
    fn run(&self, line: &str) -> Result<(), RanTwice> {
        let (command, said) = line.split_once('#').unwrap_or((line, ""));
        let mut script = format!("{}{}", self.exports, self.with_ports(command.trim()));
        if command.starts_with("ringkv") && !command.contains("--port") && !command.contains("merge test") && !command.contains(" verify ")
        {
            // All words behind the command of `call` belong to that.
            let port = format!(" --port {}", self.port);
            script = if script.contains("call --") { script.replacen("call", &format!("call{port}"), 1) } else { script + &port };
        }
        // On a busy machine nodes may lose sight of each other for a moment, and refuse; a reader would try again, too.
        let by = Instant::now() + PATIENCE;
        let mut refusal = None;
        loop {
            let output = Command::new("sh").current_dir(self.folder.path()).args(["-c", &script]).output().expect("there is a shell");
            let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            if is_as_said(said.trim(), printed.trim()) || said.trim() == "…" && output.status.success() {
                return Ok(());
            }
            let is_refused = !output.status.success() || printed.starts_with("CLUSTERDOWN") || printed.starts_with("LOADING");
            let failure = format!("the README says: {line}\nthe command prints: {printed}");
            if let Some(refusal) = refusal.filter(|_| !is_refused || printed.contains("exists")) {
                return Err(RanTwice(format!("{failure}the try before it: {refusal}")));
            }
            assert!(is_refused && Instant::now() < by, "{failure}");
            refusal = Some(printed);
        }
    }

    fn follow(&mut self, line: &str) -> Result<(), RanTwice> {
        let first = line.split(' ').next().unwrap_or("");
        match line.strip_prefix("cargo run --release") {
            Some(words) => self.start(words.trim_start_matches(" --").trim()),
            None if first == "export" => self.exports += &self.with_ports(&format!("{line}\n")),
            None if line == "kill -9 4713" => {
                let killed = Command::new("kill").args(["-9", self.pid.as_ref().expect("the nodes were started")]).status();
                assert!(killed.is_ok_and(|status| status.success()));
            }
            None if line.ends_with(" &") => {
                let line = line.replace("--cores 0", &format!("--cores {}", crate::common::one_core()));
                let mut command = Command::new("sh");
                command
                    .current_dir(self.folder.path())
                    .args(["-c", &format!("{}exec {}", self.exports, self.with_ports(line.trim_end_matches('&')))]);
                self.background.push(Running::start(command));
            }
            None if line == "kill $!" => drop(self.background.pop().expect("a command runs in the background")),
            None if ["ringkv", "redis-cli", "du"].contains(&first) => self.run(line)?,
            // `run` repeats a command that fails, and has a bound.
            None if first == "until" => self.run(&line["until ".len()..].replace("; do sleep 1; done", ""))?,
            None if first == "apt-get" => are_known_packages(line),
            None => assert!(Path::new(ROOT).join(line).is_file(), "no test knows what this does: {line}"),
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
    let reader = Reader::attempt(|reader| {
        for (language, text) in blocks(README) {
            match language {
                "sh" => text.lines().try_for_each(|line| reader.follow(line))?,
                "text" => reader.expect_lines(text),
                _ => {}
            }
        }
        Ok(())
    });
    assert!(reader.running.is_some() && !reader.exports.is_empty(), "the README starts nodes and asks them");
    assert!(README.split_whitespace().filter(|word| word.contains(char::is_alphanumeric)).count() < 800, "the README is short");
}

#[test]
fn redis_is_replaced_and_comes_back_as_the_page_says() {
    if Command::new("redis-server").arg("--version").output().is_err() {
        return crate::skip::skip("redis-server is not installed");
    }
    // Its reader has tried the README in the same folder.
    let pages = [README, include_str!("../../docs/operations/replacing-redis.md")];
    let reader = Reader::attempt(|reader| pages.into_iter().try_for_each(|page| reader.follow_page(page)));
    assert!(reader.background.len() == 2 && reader.folder.path().join("back.rdb").exists());
}

#[test]
fn the_examples_of_conflicts_run_as_typed() {
    let reader = Reader::of_page(include_str!("../../docs/reference/conflicts.md"));
    // A connection goes to the leader of the other databases and comes back, within one pipeline.
    for node in 0..3 {
        let mut answers = Vec::new();
        let is_answered = crate::common::becomes(PATIENCE, || {
            let mut client = crate::common::typed::Typed::connect(([127, 0, 0, 1], reader.port + 100 * node + 79).into());
            let lines = "client setname me\r\nset k v\r\nselect 9\r\nscard ada\r\nselect 0\r\nget k\r\nselect 9\r\nclient getname";
            answers = [lines, "", "", "", "", "", "", ""].map(|line| client.try_ask(line)).to_vec();
            answers == ["+OK", "+OK", "+OK", ":3", "+OK", "v", "+OK", "me"]
        });
        assert!(is_answered, "{answers:?}");
    }
}

#[test]
fn the_runbooks_run_as_typed() {
    let reader = Reader::of_page(include_str!("../../docs/operations/runbooks.md"));
    assert!(reader.background.is_empty() && !reader.folder.path().join("ringkv-practice/node2/snapshots/monday").exists());
}

#[test]
fn the_examples_of_strict_namespaces_run_as_typed() {
    Reader::of_page(include_str!("../../docs/reference/strict.md"));
}

#[test]
fn the_figures_of_the_readme_are_those_of_the_performance_page() {
    let page = std::fs::read_to_string(Path::new(ROOT).join("docs/reference/performance.md")).expect("the page is there");
    let rows: Vec<&str> = README.lines().skip_while(|line| !line.starts_with("| use |")).take_while(|line| line.starts_with('|')).collect();
    assert!(rows.len() > 4, "the README has figures");
    rows.iter().for_each(|row| assert!(page.lines().any(|line| line == *row), "docs/reference/performance.md has no row {row}"));
}

/// The pages for people: all of `docs`, and those at the root.
fn pages() -> Vec<String> {
    let docs = std::fs::read_dir(Path::new(ROOT).join("docs")).expect("there are pages");
    let docs = docs.map(|entry| format!("docs/{}", entry.expect("a page").file_name().to_string_lossy()));
    docs.filter(|page| page.ends_with(".md")).chain(["README.md".to_owned(), "tuning.md".to_owned()]).collect()
}

/// The names by which links find a page's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = text.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim().to_lowercase());
    headings.map(|heading| heading.replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")).collect()
}

#[test]
fn every_link_between_pages_leads_somewhere() {
    for page in pages() {
        let path = Path::new(ROOT).join(&page);
        let text = std::fs::read_to_string(&path).expect("a page is text");
        let links = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link);
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.parent().expect("in a folder").join(file) };
            assert!(target.exists(), "{page}: there is no {link}");
            let has_anchor = || anchors(&std::fs::read_to_string(&target).expect("a page is text")).contains(anchor);
            assert!(anchor.is_empty() || has_anchor(), "{page}: {file} has no heading for {link}");
        }
    }
}

//! `ringkv import`: copies the data of Redis into a running node, through its Redis port. There are three sources:
//!
//! | source | reads | writes |
//! | --- | --- | --- |
//! | files (`files`) | `input`, `snapshot` | `load`, and `replay` for an AOF |
//! | a server that is followed (`follow`) | the same, from its replication stream | the same |
//! | a server that is copied once (this file) | `plan`, `large`, `long_value`, `streams` | `group`, `temporary` |
//!
//! A copy reads with ordinary commands. Keys up to about a megabyte are read whole, many in one transaction, so that value and deadline
//! belong together, and each is written in one step (`plan`). Larger collections, and streams, are read page by page (`large`, `streams`)
//! into a temporary key of the node, as the pieces that a restore uses, too. That key takes the real name when it is complete. So neither
//! server is busy for long with one key, memory holds a few megabytes, and clients of the node never see a part of a value.
//!
//! A key that the node already has is compared first, and written only if it differs.
//!
//! Exit code 0 means equal data. `state` says whether a server can be trusted, and `evictions` whether the node has kept all keys.

mod address;
mod cluster;
mod deadlines;
mod evictions;
pub(crate) mod facts;
mod files;
mod follow;
pub mod fuzz;
mod group;
mod input;
mod json;
mod large;
pub(crate) mod link;
mod load;
mod long_value;
mod masters;
mod plan;
mod replay;
mod rewrite;
mod rights;
mod signals;
mod snapshot;
mod state;
mod streams;
mod surplus;
mod tally;
mod target;
mod temporary;

use crate::local::Screen;
use address::Source;
use cluster::Cluster;
use evictions::Evictions;
use facts::Database;
use files::Files;
use link::{Link, Server, find};
use masters::Slots;
use plan::{Kind, PIECE_BYTES, PIECE_ELEMENTS};
use rights::{FORBIDDEN, Rights, forbids, forbids_command};
use ringkv_base::limits::{DATABASES, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_client::secure::TlsFiles;
use ringkv_config::{ImportRun, exit};
use ringkv_io::net::dial::IsOver;
use ringkv_wire::reply::{Batch, Reply};
use signals::Signals;
use state::State;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use tally::Tally;
use target::Target;
use temporary::Temporary;

/// Keys of one page of a scan.
const SCAN_KEYS: &[u8] = b"1000";
/// Keys that are read together.
const TOGETHER_MAX: usize = 512;
/// A collection whose size the source does not tell counts so much for each element.
const ELEMENT_BYTES_GUESSED: u64 = 4096;
/// How often a key is read again that changes meanwhile.
const ATTEMPTS: usize = 3;
/// Why it was not copied then.
const CHANGES: &str = "it changed each time it was read; import again when its writers rest";
/// The type of Redis's Bloom filters, and why one is not copied.
const FILTER_TYPE: &str = "MBbloom--";
const NO_FILTER: &str = "it is a Bloom filter, whose bits lie differently on a node; add its items again";
/// Bytes of a text of others that are shown.
const SHOWN_BYTES: usize = 200;

/// Passwords that came in files; empty: there is none.
pub struct Passwords {
    pub source: Vec<u8>,
    pub node: Vec<u8>,
}

/// What all threads of an import share.
struct Job<'a> {
    run: &'a ImportRun,
    node: &'a Server,
    signals: Signals,
    evictions: Arc<Evictions>,
    say: fn(&str),
}

impl Job<'_> {
    /// Call it after the last write.
    fn check_evictions(&self) -> Result<(), String> {
        self.evictions.look()?.map_or(Ok(()), Err)
    }
}

/// Copies, and says how it went; the exit code.
pub fn run(run: &ImportRun, passwords: Passwords, screen: Screen, is_terminal: bool) -> i32 {
    let given = |password: Vec<u8>| Some(password).filter(|password| !password.is_empty());
    let source = match server_of(run, given(passwords.source)) {
        Ok(source) => source,
        Err(why) => {
            (screen.warn)(&why);
            return exit::CONFIG;
        }
    };
    let host = run.host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let tls = run.access.tls.then(|| TlsFiles { ca: run.access.tls_ca.clone(), own: None });
    let node = Server { host, port: run.port, tls, user: run.access.user.clone().map(String::into_bytes), password: given(passwords.node) };
    let mut tally = Tally::new(screen, is_terminal);
    let outcome = Signals::catch().and_then(|signals| {
        let job = Job { run, node: &node, evictions: Evictions::watch(&node, &signals, screen.say)?, signals, say: screen.say };
        match &source {
            None => Files::find(&run.source)?.import(&mut Target::connect(&node, None, &job.signals, &mut tally)?, run.delete)?,
            Some(source) if run.follow => return follow::follow(&job, source, &mut tally),
            Some(source) if run.all_masters => copy_masters(&job, source, &mut tally)?,
            Some(source) => copy(&job, source, None, &mut tally)?,
        }
        job.check_evictions()
    });
    tally.finish(outcome.is_ok());
    match outcome {
        Ok(()) if tally.is_equal() => exit::CLEAN,
        Ok(()) => exit::FAILED,
        Err(why) => {
            let rest = match source {
                _ if tally.done() + tally.commands == 0 || run.follow || why.contains("evicted") => "",
                Some(_) => "; what was copied stays, and the same command goes on from there",
                None => "; what was copied stays",
            };
            (screen.warn)(&format!("{why}{rest}"));
            exit::FAILED
        }
    }
}

/// The server that the arguments name. None: they name a file.
fn server_of(run: &ImportRun, password: Option<Vec<u8>>) -> Result<Option<Source>, String> {
    let files = TlsFiles { ca: run.source_tls_ca.clone(), own: run.source_tls_cert.clone().zip(run.source_tls_key.clone()) };
    let is_missing = run.source != "-" && Path::new(&run.source).try_exists().is_ok_and(|exists| !exists);
    // A text with `@` may have a password, which no message shows.
    if !(run.source.contains("://") || is_missing && run.source.contains('@')) {
        const URL: &str = "a server is named by a URL, as in redis://10.0.0.1:6379";
        if run.follow || run.all_masters || password.is_some() || files != TlsFiles::default() {
            return Err(format!("--follow, --all-masters and the flags that begin with --source are for a server; {URL}"));
        }
        return if is_missing { Err(format!("there is no file {}; {URL}", run.source.escape_debug())) } else { Ok(None) };
    }
    let mut source = address::parse(&run.source)?;
    source.server.password = password.or(source.server.password);
    if source.server.tls.is_none() && files != TlsFiles::default() {
        return Err("a source with TLS begins with rediss://".to_owned());
    }
    source.server.tls = source.server.tls.and(Some(files));
    if source.server.user.is_some() && source.server.password.is_none() {
        return Err("a user name needs a password, as in redis://USER:PASSWORD@HOST, or in --source-secret-file".to_owned());
    }
    Ok(Some(source))
}

/// Bytes of a user, escaped and not too many.
fn show(bytes: &[u8]) -> String {
    match bytes.get(..SHOWN_BYTES) {
        Some(head) if bytes.len() > SHOWN_BYTES => format!("{}... ({} bytes)", head.escape_ascii(), bytes.len()),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// Makes sure that the server is a node that takes keys in. `key` is any name that an import may use.
fn check_node(node: &mut Link, key: &[u8]) -> Result<(), String> {
    let address = node.address().to_owned();
    let info = if let Reply::Bulk(text) = node.one(&[b"INFO", b"server"])? { text } else { Vec::new() };
    let is_known = find(&info, b"ringkv_version:");
    match node.one(&[b"EXISTS", key])? {
        Reply::Error(why) => Err(node.refused(&why)),
        _ if is_known => Ok(()),
        _ => Err(format!("{address} is not a ringkv node; --host and --port name the Redis port of one")),
    }
}

/// Copies the masters of a Redis Cluster one after the other, with the source's login.
fn copy_masters(job: &Job<'_>, source: &Source, tally: &mut Tally) -> Result<(), String> {
    let cluster = Cluster::find(&source.server, &job.signals)?;
    for (at, master) in cluster.masters.iter().enumerate() {
        tally.say(&format!("master {} of {}: {}", at + 1, cluster.masters.len(), master.server.address().escape_debug()));
        copy(job, &Source { server: master.server.clone(), database: source.database }, Some(&master.slots), tally)?;
    }
    cluster.masters.iter().try_for_each(|master| cluster.confirm(master, &job.signals))
}

/// `slots`: the source is the master of these in a cluster.
fn copy(Job { run, node, signals, .. }: &Job<'_>, source: &Source, slots: Option<&Slots>, tally: &mut Tally) -> Result<(), String> {
    let is_over = signals.after(1);
    let mut link = Link::connect(&source.server, is_over.clone())?;
    let mut import = Import {
        began_as: State::await_current(&mut link, &source.server, slots, &is_over)?,
        source: link,
        slots,
        node: Link::connect_to_node(node, is_over.clone()).map_err(|why| format!("the node: {why}"))?,
        temporary: Temporary::new(),
        tells_deadlines: true,
        knows_field_times: false,
        has_field_times: false,
        rights: Rights::default(),
        is_of_cluster: false,
        database: source.database.unwrap_or(0),
        is_over,
        tally,
    };
    let outcome = import.all(source, node, run);
    if import.temporary.is_there {
        // In vain if the node is gone: then the key expires.
        let _ = remove(node, import.database, &import.temporary.name, signals);
    }
    outcome
}

/// Removes a temporary key over a connection of its own: the other one may have ended in the middle of an answer.
fn remove(node: &Server, database: u8, key: &[u8], signals: &Signals) -> Result<(), String> {
    let mut link = Link::connect_to_node(node, signals.after(signals.count() + 1))?;
    link.must(&[b"SELECT", database.to_string().as_bytes()])?;
    link.must(&[b"UNLINK", key]).map(drop)
}

/// A key that is to be copied.
#[derive(Clone, Debug)]
struct Item {
    key: Vec<u8>,
    kind: Kind,
    /// The node has a key of that name and type.
    is_there: bool,
    /// About what it takes.
    bytes: u64,
    len: u64,
}

/// What became of a key.
enum Fate {
    Copied,
    /// The node had the same.
    Same,
    /// The source has it no more.
    Gone,
    /// It changed while it was read.
    Changed,
    Skipped(String),
}

struct Import<'a> {
    source: Link,
    /// What the source said about itself before the first key was read.
    began_as: State,
    slots: Option<&'a Slots>,
    node: Link,
    temporary: Temporary,
    /// The source knows PEXPIRETIME.
    tells_deadlines: bool,
    /// The source knows HPEXPIRETIME.
    knows_field_times: bool,
    /// Hashes of the database may have fields that expire.
    has_field_times: bool,
    /// What the source's user may do.
    rights: Rights,
    /// The source is one of a Redis Cluster.
    is_of_cluster: bool,
    /// The one that is being copied.
    database: u8,
    is_over: IsOver,
    tally: &'a mut Tally,
}

impl Import<'_> {
    fn all(&mut self, source: &Source, node: &Server, run: &ImportRun) -> Result<(), String> {
        self.check_ends(source, node)?;
        let info = match self.source.one(&[b"INFO"])? {
            Reply::Bulk(text) => Some(String::from_utf8_lossy(&text).into_owned()),
            reply if forbids_command(&reply) => None,
            Reply::Error(why) => return Err(self.source.refused(&why)),
            _ => return Err(format!("{} does not tell what it has", source.server.address())),
        };
        let databases = match &info {
            Some(info) => facts::databases(info),
            None => self.find_databases(source)?,
        };
        let info = info.unwrap_or_default();
        self.is_of_cluster = facts::is_of_cluster(&info);
        if self.is_of_cluster && !run.all_masters {
            if run.delete {
                return Err("--delete cannot be used: the source is one node of a cluster; add --all-masters".to_owned());
            }
            self.tally.say("the source is one node of a Redis Cluster and has a part of the keys; --all-masters copies them all");
        }
        let wanted = |database: &&Database| source.database.is_none_or(|number| u64::from(number) == database.number);
        for database in databases.iter().filter(wanted) {
            if database.number >= u64::from(DATABASES) {
                self.tally.skip_database(database);
            }
        }
        let fitting = databases.iter().filter(wanted).filter(|database| database.number < u64::from(DATABASES));
        // A node does not count them.
        let is_uncounted = info.contains("ringkv_version:");
        let numbers: Vec<(u8, bool)> =
            fitting.clone().map(|database| (database.number as u8, is_uncounted || database.hashes_with_deadlines != Some(0))).collect();
        self.tally.begin(fitting.map(|database| database.keys).sum());
        if !run.delete {
            // Later it would also count keys that the source deletes during this pass.
            self.find_surplus(source, false)?;
        }
        if !self.knows_field_times && databases.iter().filter(wanted).any(|database| database.hashes_with_deadlines > Some(0)) {
            self.tally.leave_out("the expiry times of hash fields", "the source's user may not read them");
        }
        for (number, has_field_times) in numbers {
            self.has_field_times = self.knows_field_times && has_field_times;
            self.select(number)?;
            self.copy_database()?;
        }
        if run.delete {
            self.find_surplus(source, true)?;
        }
        self.copy_functions()?;
        self.check_source()
    }

    /// Fails if what the source has just answered cannot be trusted.
    fn check_source(&mut self) -> Result<(), String> {
        let state = State::ask(&mut self.source, self.slots.is_some())?;
        state.check(self.slots)?;
        state.check_same_history(&self.began_as)
    }

    /// Does nothing if the source is older than Redis 7, or its user may not list functions.
    fn copy_functions(&mut self) -> Result<(), String> {
        self.source.bytes_max = VALUE_BYTES_MAX;
        let Reply::Array(libraries) = self.source.one(&[b"FUNCTION", b"LIST", b"WITHCODE"])? else { return Ok(()) };
        let mut copied = 0;
        for library in &libraries {
            let [name, code] = ["library_name", "library_code"].map(|field| streams::text(library, field).unwrap_or_default());
            let reply = self.node.one(&[b"FUNCTION", b"LOAD", b"REPLACE", &code])?;
            match self.node.refusal(&[reply])? {
                Some(why) => self.tally.leave_out(&format!("the library {}", show(&name)), &why),
                None => copied += 1,
            }
        }
        self.tally.libraries = self.tally.libraries.max(copied);
        Ok(())
    }

    /// Looks for databases with keys, where the user may not ask for a list.
    fn find_databases(&mut self, source: &Source) -> Result<Vec<Database>, String> {
        let numbers = source.database.map_or(0..DATABASES, |number| number..number + 1);
        let mut found = Vec::new();
        for number in numbers {
            let selected = self.source.one(&[b"SELECT", number.to_string().as_bytes()])?;
            if let Reply::Error(why) = selected {
                if number == 0 && !forbids_command(&Reply::Error(why.clone())) {
                    return Err(self.source.refused(&why));
                }
                if forbids_command(&Reply::Error(why)) {
                    if source.database.is_none() {
                        let why = "the source's user may not run SELECT or INFO; end the URL with /0 if they are empty";
                        self.tally.leave_out("the databases above 0", why);
                    }
                    return Ok(vec![Database { number: 0, keys: 0, hashes_with_deadlines: None }]);
                }
                // There are no more.
                break;
            }
            // Who may not ask for the size finds out by looking.
            let keys = if let Reply::Int(keys) = self.source.one(&[b"DBSIZE"])? { u64::try_from(keys).unwrap_or(0) } else { 1 };
            found.extend((keys > 0).then_some(Database { number: u64::from(number), keys, hashes_with_deadlines: None }));
        }
        Ok(found)
    }

    /// Makes sure that the node is one that takes keys in, and not the source itself.
    fn check_ends(&mut self, source: &Source, node: &Server) -> Result<(), String> {
        let address = node.address();
        check_node(&mut self.node, &self.temporary.name)?;
        self.rights = Rights::look(&mut self.source, &self.temporary.name)?;
        self.select(self.database)?;
        // A key that appears at both ends tells more than addresses.
        self.temporary.is_there = true;
        self.node.must(&[b"SET", &self.temporary.name, b"", b"PX", b"60000"])?;
        let is_same = self.source.one(&[b"EXISTS", &self.temporary.name])? == Reply::Int(1);
        self.node.must(&[b"DEL", &self.temporary.name])?;
        self.temporary.is_there = false;
        if is_same {
            return Err(format!("{} and {address} are the same server", source.server.address()));
        }
        let asked = self.source.one(&[b"PEXPIRETIME", &self.temporary.name])?;
        self.tells_deadlines = !matches!(asked, Reply::Error(why) if find(&why, b"unknown command"));
        let asked = self.source.one(&[b"HPEXPIRETIME", &self.temporary.name, b"FIELDS", b"1", b"field"])?;
        self.knows_field_times = !matches!(&asked, Reply::Error(why) if find(why, b"unknown command"));
        if self.knows_field_times && (forbids_command(&asked) || forbids_command(&self.source.one(&[b"DUMP", &self.temporary.name])?)) {
            self.knows_field_times = false;
            self.tally.say("the source's user may not run HPEXPIRETIME and DUMP; fields of hashes that expire are copied as lasting ones");
        }
        Ok(())
    }

    fn select(&mut self, number: u8) -> Result<(), String> {
        self.database = number;
        self.tally.database = number;
        let number = number.to_string();
        match self.source.one(&[b"SELECT", number.as_bytes()])? {
            // It is in that database from the start.
            reply if self.database == 0 && forbids_command(&reply) => {}
            Reply::Error(why) => return Err(self.source.refused(&why)),
            _ => {}
        }
        self.node.must(&[b"SELECT", number.as_bytes()]).map(drop)
    }

    /// Fails after a signal.
    fn go_on(&mut self) -> Result<(), String> {
        self.tally.show();
        if (self.is_over)() { Err("interrupted".to_owned()) } else { Ok(()) }
    }

    fn copy_database(&mut self) -> Result<(), String> {
        let mut cursor = b"0".to_vec();
        loop {
            self.source.bytes_max = KEY_BYTES_MAX;
            let keys;
            (cursor, keys) = facts::scanned(self.source.must(&[b"SCAN", &cursor, b"COUNT", SCAN_KEYS])?)?;
            self.check_source()?;
            // A scan may tell a key twice.
            let mut distinct = BTreeSet::new();
            for key in keys {
                match key {
                    Reply::Bulk(key) => _ = distinct.insert(key),
                    Reply::Long { head, len } => {
                        self.tally.skip(&head, &format!("its name has {len} bytes, and a node takes {KEY_BYTES_MAX}"));
                    }
                    _ => return Err("the source gave no sense".to_owned()),
                }
            }
            let mut keys: Vec<Vec<u8>> = distinct.into_iter().collect();
            for _ in 0..ATTEMPTS {
                if !keys.is_empty() {
                    keys = self.copy_keys(keys)?;
                }
            }
            for key in keys {
                self.tally.skip(&key, CHANGES);
            }
            if cursor == b"0" {
                return Ok(());
            }
        }
    }

    /// Copies these keys; gives those that changed meanwhile.
    fn copy_keys(&mut self, keys: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, String> {
        let items = self.look_at(keys)?;
        let (mut again, mut group, mut bytes) = (Vec::new(), Vec::new(), 0);
        for item in items {
            let bytes_max = if item.kind == Kind::String { VALUE_BYTES_MAX } else { PIECE_BYTES };
            let is_large = item.bytes > bytes_max as u64 || item.kind != Kind::String && item.len > PIECE_ELEMENTS as u64;
            if is_large || item.kind == Kind::Stream {
                let fate = self.copy_large(&item)?;
                self.settle(item, fate, &mut again);
            } else {
                if !group.is_empty() && (bytes + item.bytes > PIECE_BYTES as u64 || group.len() == TOGETHER_MAX) {
                    self.copy_group(std::mem::take(&mut group), &mut again)?;
                    bytes = 0;
                }
                bytes += item.bytes;
                group.push(item);
            }
        }
        if !group.is_empty() {
            self.copy_group(group, &mut again)?;
        }
        Ok(again)
    }

    fn settle(&mut self, item: Item, fate: Fate, again: &mut Vec<Vec<u8>>) {
        match fate {
            Fate::Copied => self.tally.copied(item.kind),
            Fate::Same => self.tally.same += 1,
            Fate::Gone => self.tally.gone += 1,
            Fate::Changed => again.push(item.key),
            Fate::Skipped(why) => self.tally.skip(&item.key, &why),
        }
    }

    /// Type and size of keys; without those that are there no more and those of types that a node does not have.
    fn look_at(&mut self, keys: Vec<Vec<u8>>) -> Result<Vec<Item>, String> {
        let mut batch = Batch::default();
        keys.iter().for_each(|key| batch.add(&[b"TYPE", key]));
        let (types, there) = (self.source.ask(&batch)?, self.node.ask(&batch)?);
        self.node.check(&there)?;
        let (mut items, mut sizes) = (Vec::new(), Batch::default());
        for (key, (of, had)) in keys.into_iter().zip(types.into_iter().zip(there)) {
            if forbids(&of) {
                self.tally.skip(&key, FORBIDDEN);
                continue;
            }
            self.source.check(std::slice::from_ref(&of))?;
            let Reply::Status(name) = &of else { return Err(format!("the source does not tell the type of {}", show(&key))) };
            let kind = Kind::of(name);
            if let Some(why) = kind.and_then(|kind| self.rights.hindrance(kind)) {
                self.tally.skip(&key, &why);
                continue;
            }
            match kind {
                Some(kind) => {
                    sizes.add(&[kind.length(), &key]);
                    if kind != Kind::String {
                        sizes.add(&[b"MEMORY", b"USAGE", &key]);
                    }
                    items.push(Item { key, kind, is_there: of == had, bytes: 0, len: 0 });
                }
                None if name == b"none" => self.tally.gone += 1,
                None if name == FILTER_TYPE.as_bytes() => self.tally.skip(&key, NO_FILTER),
                None => self.tally.skip(&key, &format!("a node has no type {}", show(name))),
            }
        }
        let mut sizes = self.source.ask(&sizes)?.into_iter();
        let mut next = || match sizes.next() {
            Some(Reply::Int(size)) => u64::try_from(size).ok(),
            _ => None,
        };
        for item in &mut items {
            item.len = next().unwrap_or(0);
            let guessed = item.len.saturating_mul(ELEMENT_BYTES_GUESSED);
            item.bytes = if item.kind == Kind::String { item.len } else { next().unwrap_or(guessed) };
        }
        Ok(items)
    }
}

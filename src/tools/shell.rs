//! The shell client: one word of the command line carried to a node by the blocking client, and its answer as text.
//!
//! What a script reads goes to `out`: a value byte by byte; else one thing a line: a key, a version as 32 hexadecimal digits (which
//! `--if-version` takes back), a time to live as `duration` is written. What went wrong comes back as one sentence.

mod certs;
mod cluster;
mod compare;
mod conflicts;
mod database;
mod json;
mod mend;
mod snapshot;
mod spread;

pub use certs::make_certs;
pub use conflicts::test_merge;

use ringkv_base::json::quote;
use ringkv_base::limits::{RF_DEFAULT, VALUE_BYTES_MAX};
use ringkv_base::record::Version;
use ringkv_client::{Client, ClientConfig, ClientError, NamespaceChanges, NamespaceInfo, NamespaceOptions, PutOptions, TimeToLive};
use ringkv_config::{self as config, Input, KeyForm, Namespaces, Target, Word, exit};
use ringkv_io::disk::draft::read_through;
use ringkv_io::disk::trouble::explain_at;
use ringkv_wire::command::{Compression, ErrorCode, LevelsAsked};
use std::io::{Read, Write};
use std::time::Duration;

/// Keys of one page of a scan.
const PAGE_KEYS: u32 = 512;

/// Why a word failed, for standard error; the exit code is `exit::FAILED`.
type Failure = String;

/// Carries out one request. `credential` is the content of the target's secret file, without its last newline. Returns the exit code.
///
/// Errors: the sentence to show; also where the key is absent or a condition is not met.
pub fn run(request: &config::Client, credential: Vec<u8>, out: &mut Screen<'_>) -> Result<i32, Failure> {
    let mut code = exit::CLEAN;
    let done = carry_out(request, &credential, out, &mut code);
    if let (Err(why), true) = (&done, request.json) {
        write(out.out, format!("{}\n", failure_as_json(why)).as_bytes())?;
    }
    done.map(|()| code)
}

/// What a report with `--json` prints if its request fails.
pub(crate) fn failure_as_json(why: &impl std::fmt::Display) -> String {
    serde_json::json!({ "error": why.to_string() }).to_string()
}

/// A command that prints its result and still fails sets the exit `code`.
fn carry_out(request: &config::Client, credential: &[u8], out: &mut Screen<'_>, code: &mut i32) -> Result<(), Failure> {
    // Before the node is asked: it does not wait for who types a value.
    let input = if let Word::Put { value, .. } = &request.word { value_of(value)? } else { Vec::new() };
    if let Word::Call { words } = &request.word
        && let Some(flag) = config::command::flag_among(words)
    {
        let Target { host, port, .. } = &request.target;
        (out.warn)(&format!(
            "{flag} is sent to {host}:{port} as a word of the command; flags stand before it: ringkv call {flag} ... COMMAND"
        ));
    }
    let mut client = connect_with(&request.target, credential, config_for(&request.word))?;
    if let Some(number) = request.database {
        return database::run(&mut client.with_levels(request.target.level.unwrap_or_default()), number, &request.word, &input, out);
    }
    let text = match &request.word {
        Word::Get { key } => {
            let Some(found) = client.get(key).map_err(say)? else { return Err(database::absent_in_namespace(&mut client, key)) };
            let mut value = found.value;
            if out.is_terminal {
                value.push(b'\n');
            }
            return write(out.out, &value);
        }
        Word::Scan { vnode, limit, prefix, form } => {
            return scan(&mut client, *vnode, &mut Listing { left: *limit, prefix, form: *form, is_odd: false }, out);
        }
        Word::Put { key, ttl, condition, .. } => {
            let options = PutOptions { ttl: *ttl, condition: *condition, version: None };
            version(client.put_with(key, &input, options).map_err(say)?)
        }
        Word::Del { key } => version(client.delete(key).map_err(say)?),
        Word::Ttl { key } => match client.ttl(key).map_err(say)? {
            TimeToLive::Absent => return Err(database::absent_in_namespace(&mut client, key)),
            TimeToLive::Never => "never".to_owned(),
            TimeToLive::Remaining(left) => duration(left),
        },
        Word::Call { words } => return database::call(&mut client.types(), words, out),
        Word::Info if request.json => ringkv_control::info_as_json(&client.info().map_err(say)?),
        Word::Namespaces(Namespaces::List) if request.json => json::namespaces(&mut client).map_err(say)?.to_string(),
        Word::Conflicts(config::Conflicts::Functions) if request.json => json::merge_functions(&mut client).map_err(say)?.to_string(),
        Word::Conflicts(word) => conflicts::run(&mut client, word)?,
        Word::Expire { key, after } => version(client.expire(key, *after).map_err(say)?.ok_or_else(absent)?),
        Word::Persist { key } => version(client.persist(key).map_err(say)?.ok_or_else(absent)?),
        Word::Info => client.info().map_err(say)?,
        Word::Namespaces(Namespaces::Empty { name }) => {
            crate::backup::empty_namespace(&config_of(&request.target, credential, ClientConfig::default()), name, &mut |line| {
                (out.warn)(line)
            })?;
            format!("{name} is emptied")
        }
        Word::Namespaces(word) => namespaces(&mut client, word)?,
        Word::MaxSize { name, bytes, first } => max_size(&mut client, name, *bytes, first.as_deref())?,
        Word::Database { change, number, waits } => {
            let text = spread::run(&mut client, change, *number, *waits, out)?;
            if request.json { json::databases(&text).to_string() } else { text }
        }
        Word::Compare => compare::run(&mut client, out)?,
        Word::Mend { number } => mend::run(&mut client, *number, out)?,
        Word::Snapshot { name, flags } => {
            let text = snapshot::run(&request.target, credential, name, *flags, out.warn, code)?;
            if request.json { json::snapshot(&text).to_string() } else { text }
        }
        Word::Cluster { words } => cluster::run(&mut client, words, request.json, code)?,
    };
    write(out.out, format!("{}\n", text.trim_end()).as_bytes())
}

fn config_for(word: &Word) -> ClientConfig {
    // For a single request, a hop costs less than a second connection.
    let mut config = ClientConfig { single_connection: !matches!(word, Word::Scan { .. }), ..ClientConfig::default() };
    if matches!(word, Word::Compare) {
        config.request_timeout += compare::PAGE_MAX;
    }
    config
}

/// Where answers go.
pub struct Screen<'a> {
    pub out: &'a mut dyn Write,
    /// Somebody looks at it.
    pub is_terminal: bool,
    /// Takes what is said beside the answer.
    pub warn: &'a dyn Fn(&str),
}

fn value_of(input: &Input) -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let most = VALUE_BYTES_MAX as u64 + 1;
    match input {
        Input::Bytes(bytes) => return Ok(bytes.clone()),
        Input::Standard => {
            std::io::stdin().lock().take(most).read_to_end(&mut value).map_err(|why| format!("standard input cannot be read: {why}"))?;
        }
        Input::File(path) => {
            let read = read_through(path).and_then(|file| file.take(most).read_to_end(&mut value));
            let hint = "--literal stores what begins with @ as it is";
            read.map_err(|error| format!("the value cannot be read: {}; {hint}", explain_at(path, error)))?;
        }
    }
    if value.len() > VALUE_BYTES_MAX {
        return Err(format!("the value has more than {} MiB, the most that a key holds", VALUE_BYTES_MAX >> 20));
    }
    Ok(value)
}

/// A client's settings with what the command line says about TLS and the user.
pub fn with_access(config: ClientConfig, access: &config::Access) -> ClientConfig {
    let config = if access.tls { config.with_tls(access.tls_ca.as_deref()) } else { config };
    let password = config.credential.clone();
    access.user.iter().fold(config, |config, user| config.with_user(user, &password))
}

fn connect_with(target: &Target, credential: &[u8], defaults: ClientConfig) -> Result<Client, Failure> {
    let config = config_of(target, credential, defaults);
    let address = config.addresses[0].clone();
    Client::connect(config).map_err(|error| match error {
        ClientError::Disconnected(why) if why.contains("TLS") => format!("{address}: {why}"),
        ClientError::Failed { message, .. } if message.contains("TLS") => format!("{address}: {message}; --tls-ca names its CA"),
        ClientError::Failed { code: ErrorCode::Unauthorized, .. } if target.access.user.is_some() => {
            format!("the node at {address} refuses this user or its password, which --secret-file or $RINGKV_SECRET gives")
        }
        ClientError::Disconnected(why) => format!("no node answers at {address} ({why}); --host and --port name another"),
        ClientError::Failed { code: ErrorCode::Unauthorized, .. } if credential.is_empty() => {
            format!("the node at {address} wants a secret: --secret-file names the file that holds it")
        }
        ClientError::Failed { code: ErrorCode::Unauthorized, .. } => format!("the node at {address} has another secret"),
        error => say(error),
    })
}

/// Which keys a scan prints, and how.
struct Listing<'a> {
    /// So many more.
    left: u64,
    prefix: &'a [u8],
    form: KeyForm,
    /// A key was escaped.
    is_odd: bool,
}

impl Listing<'_> {
    /// A key in a line of its own.
    fn put(&mut self, key: &[u8], lines: &mut Vec<u8>) {
        // What other commands take as it is.
        let plain = std::str::from_utf8(key).ok().filter(|text| !text.contains(char::is_control));
        match (self.form, plain) {
            (KeyForm::Text, Some(text)) => lines.extend_from_slice(text.as_bytes()),
            (KeyForm::Text, None) => {
                lines.extend(key.escape_ascii());
                self.is_odd = true;
            }
            (KeyForm::Hexadecimal, _) => lines.extend_from_slice(hexadecimal(key).as_bytes()),
            (KeyForm::Json, _) => {
                let (name, text) = match std::str::from_utf8(key) {
                    Ok(text) => ("key", quote(text)),
                    Err(_) => ("hex", quote(&hexadecimal(key))),
                };
                lines.extend_from_slice(format!("{{\"{name}\":{text}}}").as_bytes());
            }
        }
        lines.push(b'\n');
        self.left -= 1;
    }

    /// Says what was shown otherwise than it is.
    fn warn(&self, out: &Screen<'_>) {
        if self.is_odd {
            (out.warn)("keys that are no plain text are shown with escapes; with --hex, scan prints them so that other commands take them");
        }
    }
}

fn config_of(target: &Target, credential: &[u8], defaults: ClientConfig) -> ClientConfig {
    let host = if target.host.contains(':') && !target.host.starts_with('[') { format!("[{}]", target.host) } else { target.host.clone() };
    let address = format!("{host}:{}", target.port);
    let config = ClientConfig {
        addresses: vec![address],
        credential: credential.to_vec(),
        client_name: "ringkv-shell".to_owned(),
        namespace: target.namespace.clone(),
        levels: target.level.unwrap_or_default(),
        announce: true,
        ..defaults
    };
    with_access(config, &target.access)
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn scan(client: &mut Client, vnode: Option<u32>, listing: &mut Listing<'_>, out: &mut Screen<'_>) -> Result<(), Failure> {
    let all = client.server().vnodes;
    let vnodes = vnode.map_or(0..all, |vnode| vnode..vnode.saturating_add(1));
    for vnode in vnodes {
        let mut cursor = Vec::new();
        while listing.left > 0 {
            let asked = if listing.prefix.is_empty() { u32::try_from(listing.left).unwrap_or(PAGE_KEYS) } else { PAGE_KEYS };
            let page = client.scan(vnode, &cursor, PAGE_KEYS.min(asked), false).map_err(say)?;
            let (mut lines, left) = (Vec::new(), usize::try_from(listing.left).unwrap_or(usize::MAX));
            let wanted = page.entries.iter().filter(|entry| entry.key.starts_with(listing.prefix));
            wanted.take(left).for_each(|entry| listing.put(&entry.key, &mut lines));
            write(out.out, &lines)?;
            cursor = page.cursor;
            if cursor.is_empty() {
                break;
            }
        }
    }
    listing.warn(out);
    Ok(())
}

fn namespaces(client: &mut Client, word: &Namespaces) -> Result<String, Failure> {
    let rows = match word {
        Namespaces::List => client.namespaces(),
        Namespaces::Empty { .. } => unreachable!("it makes connections of its own"),
        Namespaces::Remove { name } => return client.namespace_remove(name).map(|()| format!("{name} is removed")).map_err(say),
        &Namespaces::Create { ref name, ttl, durability, compression, levels, replicas } => {
            let default_ttl = ttl.unwrap_or_default();
            let made = match (compression, levels, replicas) {
                (Compression::None, LevelsAsked { read: None, write: None }, None) => {
                    client.namespace_create(name, default_ttl, durability)
                }
                _ => client.namespace_create_with(name, NamespaceOptions { default_ttl, durability, compression, levels, replicas }),
            };
            made.map(|row| vec![row])
        }
        &Namespaces::Alter { ref name, ttl, durability, compression, levels } => {
            let default_ttl = ttl.map(Option::unwrap_or_default);
            let changed = client.namespace_alter_with(name, NamespaceChanges { default_ttl, durability, compression, levels });
            changed.and_then(|row| Ok(vec![whole(row, &client.namespaces()?, compression, levels)]))
        }
    };
    namespace_lines(client, &rows.map_err(say)?)
}

/// Carries out `first`, which makes or changes a namespace, and sets that namespace's limit of size.
fn max_size(client: &mut Client, name: &str, bytes: u64, first: Option<&Word>) -> Result<String, Failure> {
    match first {
        Some(Word::Namespaces(word)) => drop(namespaces(client, word)?),
        Some(Word::Conflicts(word)) => drop(conflicts::run(client, word)?),
        Some(_) => unreachable!("no other word goes with --max-size"),
        None => {}
    }
    client.set_max_size(name, Some(bytes)).map_err(|error| match first {
        Some(_) => format!("all but --max-size is done for the namespace {name}: {}", say(error)),
        None => say(error),
    })?;
    let mut rows = client.namespaces().map_err(say)?;
    rows.retain(|row| row.name == name);
    namespace_lines(client, &rows)
}

/// A size as `--max-size` takes it, in the largest unit that divides it.
fn exact_size(bytes: u64) -> String {
    let units = ["", "KiB", "MiB", "GiB", "TiB"];
    let at = (bytes.trailing_zeros() as usize / 10).min(units.len() - 1);
    format!("{}{}", bytes >> (10 * at), units[at])
}

/// A line for each namespace, with its conflict policy and its limit of size.
fn namespace_lines(client: &mut Client, rows: &[NamespaceInfo]) -> Result<String, Failure> {
    let (nodes, policies) = (client.server().nodes.len().max(1), client.policies().map_err(say)?);
    let (covering, max_sizes) = (client.ttl_covers_all().map_err(say)?, client.max_sizes().map_err(say)?);
    let strict = |row: &NamespaceInfo| match covering.contains(&row.name) {
        _ if row.default_ttl.is_zero() => " strict",
        true => " strict ttl-covers=all",
        false => " strict ttl-covers=puts",
    };
    let line = |row: &NamespaceInfo| {
        let found = policies.iter().find(|found| found.namespace == row.name);
        let policy = found.map(|found| if found.is_strict() { strict(row).to_owned() } else { format!(" on-conflict={}", found.policy) });
        let database = found.and_then(|found| found.redis_database).map(|number| format!(" redis-database={number}"));
        let max_size = max_sizes.get(&row.name).map(|bytes| format!(" max-size={}", exact_size(*bytes)));
        namespace(row, nodes) + &policy.unwrap_or_default() + &database.unwrap_or_default() + &max_size.unwrap_or_default()
    };
    Ok(rows.iter().map(line).collect::<Vec<_>>().join("\n"))
}

/// The answer to a change tells what was changed, and little else. What was not changed is as the list of all namespaces says.
fn whole(changed: NamespaceInfo, all: &[NamespaceInfo], compression: Option<Compression>, levels: LevelsAsked) -> NamespaceInfo {
    match all.iter().find(|row| row.id == changed.id) {
        Some(row) => NamespaceInfo {
            compression: compression.unwrap_or(row.compression),
            levels: levels.or(row.levels),
            replicas: row.replicas,
            ..changed
        },
        None => changed,
    }
}

/// A namespace as one line; in a cluster of so many nodes.
fn namespace(row: &NamespaceInfo, nodes: usize) -> String {
    let ttl = if row.default_ttl.is_zero() { "none".to_owned() } else { duration(row.default_ttl) };
    let compression = match row.compression {
        Compression::None => "",
        Compression::Lz4 => " compression=lz4",
    };
    let levels = if row.levels == LevelsAsked::default() { String::new() } else { format!(" level={}", row.levels) };
    let replicas = match usize::from(row.replicas) {
        RF_DEFAULT => String::new(),
        replicas if replicas > nodes => format!(" replicas={replicas} ({nodes} until the cluster has {replicas} nodes)"),
        replicas => format!(" replicas={replicas}"),
    };
    format!("{} id={} ttl={ttl} durability={}{compression}{levels}{replicas}", row.name, row.id, row.durability)
}

fn write(out: &mut dyn Write, bytes: &[u8]) -> Result<(), Failure> {
    match out.write_all(bytes).and_then(|()| out.flush()) {
        // Whoever read has enough (`ringkv scan | head`).
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(format!("the answer cannot be written: {error}")),
        _ => Ok(()),
    }
}

fn version(version: Version) -> String {
    format!("{:032x}", version.0)
}

/// As `config::parse::duration` reads it: whole milliseconds below a second, else seconds.
fn duration(time: Duration) -> String {
    let ms = time.as_millis();
    match (ms / 1000, ms % 1000) {
        (0, ms) => format!("{ms}ms"),
        (seconds, 0) => format!("{seconds}s"),
        (seconds, ms) => format!("{seconds}.{ms:03}s"),
    }
}

fn absent() -> Failure {
    "no such key".to_owned()
}

fn say(error: ClientError) -> Failure {
    match error {
        ClientError::NotMet { present: Some(found) } => format!("the condition is not met: the key has version {}", version(found)),
        ClientError::Unknown { version: Some(stamped) } => {
            format!("the write may or may not have taken effect; its version is {}", version(stamped))
        }
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_config::Durability;
    use ringkv_config::parse;

    #[test]
    fn what_is_printed_can_be_given_back() {
        assert_eq!(parse::version(&version(Version(77))), Ok(Version(77)));
        for ms in [1, 999, 1_000, 9_873, 3_600_000] {
            let time = Duration::from_millis(ms);
            assert_eq!(parse::duration(&duration(time)), Ok(time));
        }
        assert_eq!([Duration::from_millis(9_073), Duration::from_secs(10)].map(duration), ["9.073s", "10s"]);
    }

    #[test]
    fn a_namespace_is_one_line() {
        let (default_ttl, durability, compression) = (Duration::from_secs(60), Durability::Interval, Compression::None);
        let levels = LevelsAsked::default();
        let row = NamespaceInfo { id: 3, name: "cache".into(), default_ttl, durability, compression, levels, replicas: 3 };
        let five = NamespaceInfo { replicas: 5, ..row.clone() };
        assert!(namespace(&five, 5).ends_with(" replicas=5"));
        assert!(namespace(&five, 3).ends_with(" replicas=5 (3 until the cluster has 5 nodes)"));
        assert_eq!(namespace(&row, 1), "cache id=3 ttl=60s durability=interval");
        for levels in ["one", "quorum,all", "2", "one,3"] {
            assert!(namespace(&NamespaceInfo { levels: levels.parse().unwrap(), ..row.clone() }, 3).ends_with(&format!(" level={levels}")));
        }
        assert!(namespace(&NamespaceInfo { compression: Compression::Lz4, ..row }, 3).ends_with(" compression=lz4"));
    }

    #[test]
    fn what_a_change_does_not_name_is_shown_as_it_stays() {
        let level = |text: &str| text.parse::<LevelsAsked>().unwrap();
        let (default_ttl, durability, compression) = (Duration::ZERO, Durability::Sync, Compression::None);
        let told = NamespaceInfo {
            id: 3,
            name: "cache".into(),
            default_ttl,
            durability,
            compression,
            levels: LevelsAsked::default(),
            replicas: 3,
        };
        let before = NamespaceInfo { default_ttl: Duration::from_secs(9), levels: level("one,all"), replicas: 5, ..told.clone() };
        let all = [before];
        assert_eq!(
            namespace(&whole(told.clone(), &all, None, LevelsAsked::default()), 5),
            "cache id=3 ttl=none durability=sync level=one,all replicas=5"
        );
        let shown = whole(told, &all, Some(Compression::Lz4), level("quorum"));
        assert_eq!((shown.compression, shown.levels), (Compression::Lz4, level("quorum")));
    }

    #[test]
    fn a_node_that_is_not_there_is_told_with_its_address() {
        // Port 1 on loopback: nothing listens there.
        let target = Target {
            host: "127.0.0.1".into(),
            access: Default::default(),
            port: 1,
            secret_file: None,
            namespace: "default".into(),
            level: None,
        };
        let request = config::Client { target, word: Word::Info, database: None, json: false };
        let mut screen = Screen { out: &mut Vec::new(), is_terminal: false, warn: &|_| () };
        let said = run(&request, Vec::new(), &mut screen).expect_err("nobody is there");
        assert!(said.contains("127.0.0.1:1") && said.contains("--port"), "{said}");
    }
}

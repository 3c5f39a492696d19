//! `ringkv config --from-redis`: makes a node's configuration of a redis.conf or sentinel.conf, and says what became of each line.
//!
//! A line is *taken*, is *not needed*, or has *no equal*. The verdicts are comments in the result. They show a line's values only where
//! these become settings, so no password is ever printed.

mod lines;
mod rules;
mod users;

pub use lines::Files;

use crate::Settings;
use lines::Line;
use ringkv_base::limits::DATABASES;
use ringkv_io::IpAddr;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use users::DefaultUser;

/// The file that a converted configuration expects the password in.
const SECRET_FILE: &str = "/etc/ringkv/secret";
const ALL_ADDRESSES: &str = "0.0.0.0";
const SAME_DEFAULT: &str = "it is the default here, too";
/// Directives whose values become a setting unchanged.
const RENAMED: &[(&str, &str)] = &[
    ("aclfile", "aclfile"),
    ("maxmemory-policy", "redis-maxmemory-policy"),
    ("notify-keyspace-events", "redis-notify-keyspace-events"),
    ("tls-ca-cert-file", "tls-ca"),
    ("tls-cert-file", "tls-cert"),
    ("tls-key-file", "tls-key"),
    ("unixsocket", "unixsocket"),
    ("unixsocketperm", "unixsocketperm"),
];
/// Directives that may stand several times, and all count.
const REPEATED: &[&str] = &["include", "save", "user", "loadmodule", "rename-command", "client-output-buffer-limit", "sentinel monitor"];

/// A converted configuration.
pub struct Converted {
    /// A file for `--config`.
    pub text: String,
    /// What the operator has to look at: lines without an equal, and steps that are left to do.
    pub warnings: Vec<String>,
    pub taken: usize,
    pub not_needed: usize,
    pub no_equal: usize,
}

enum Verdict {
    /// The text says what it has become.
    Taken(String),
    /// Taken but for an optional part, which the text names.
    Partly(String),
    NotNeeded(String),
    NoEqual(String),
}

/// Converts files of Redis and of Sentinel into one configuration.
///
/// # Errors
/// A sentence that names the file, and the line if one is at fault.
pub fn convert(paths: &[PathBuf], files: &dyn Files) -> Result<Converted, String> {
    convert_to(super::settings(), paths, files)
}

/// `known` has the names of a node's settings.
fn convert_to(known: Vec<String>, paths: &[PathBuf], files: &dyn Files) -> Result<Converted, String> {
    let mut node = Node { known, ..Node::default() };
    let mut done = Converted { text: String::new(), warnings: Vec::new(), taken: 0, not_needed: 0, no_equal: 0 };
    let mut sources = paths.iter().map(|path| Ok(Source::new(path, lines::read(path, files)?))).collect::<Result<Vec<_>, String>>()?;
    // Where both say something, the file of Redis counts.
    sources.sort_by_key(|source| source.is_sentinel);
    if let Some([one, other]) = sources.windows(2).find(|two| two[0].is_sentinel == two[1].is_sentinel) {
        return Err(format!("{} and {} are of the same kind; name one redis.conf, one sentinel.conf, or both", one.name, other.name));
    }
    let mut comments = Vec::new();
    for source in &sources {
        for (at, line) in source.lines.iter().enumerate() {
            let verdict = node.judge(source, at).map_err(|why| format!("{}: {} {why}", line.place, line.name))?;
            let (count, word, text) = match &verdict {
                Verdict::Taken(text) | Verdict::Partly(text) => (&mut done.taken, "taken", text),
                Verdict::NotNeeded(text) => (&mut done.not_needed, "not needed", text),
                Verdict::NoEqual(text) => (&mut done.no_equal, "no equal", text),
            };
            *count += 1;
            let name = if text == UNKNOWN && !looks_like_directive(&line.name) { "this line" } else { &line.name };
            let comment = printable(&format!("{} {name}: {word}: {text}", line.place));
            if matches!(verdict, Verdict::NoEqual(_) | Verdict::Partly(_)) {
                done.warnings.push(comment.clone());
            }
            comments.push(comment);
        }
        node.add_defaults(source);
    }
    node.protect(&sources);
    let names: Vec<&str> = sources.iter().map(|source| &source.name[..]).collect();
    let mut text = vec![format!("# A configuration for `ringkv --config`, made of {}.", printable(&names.join(" and ")))];
    text.extend(node.to_do.iter().map(|step| format!("# To do: {step}.")));
    text.push(String::new());
    text.extend(node.settings.iter().map(|(name, value)| format!("{name} = {value}")));
    text.push("\n# What became of each line:".to_owned());
    text.extend(comments.iter().map(|comment| format!("# {comment}")));
    done.warnings.extend(node.to_do.iter().map(|step| format!("to do: {step}")));
    Ok(Converted { text: text.join("\n"), ..done })
}

const UNKNOWN: &str = "it is no directive that ringkv knows";

/// Other words may be a password that has slipped into a line of its own.
fn looks_like_directive(name: &str) -> bool {
    name.contains(['-', '.']) && name.bytes().all(|byte| byte.is_ascii_lowercase() || b"-._".contains(&byte))
}

/// Text that stays within its line.
fn printable(text: &str) -> String {
    text.chars().map(|sign| if sign.is_control() { format!("\\u{:04x}", u32::from(sign)) } else { sign.to_string() }).collect()
}

/// A string of TOML.
fn in_quotes(text: &str) -> String {
    format!("\"{}\"", printable(&text.replace('\\', "\\\\").replace('"', "\\\"")))
}

/// A size as Redis reads it: `1k` is 1,000 bytes, and `1kb` is 1,024.
fn bytes_of(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.find(|sign: char| !sign.is_ascii_digit()).unwrap_or(text.len()));
    let factor = match &unit.trim().to_ascii_lowercase()[..] {
        "" | "b" => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "kb" => 1 << 10,
        "mb" => 1 << 20,
        "gb" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

/// One file, with those that it includes.
struct Source {
    name: String,
    lines: Vec<Line>,
    /// The index of each directive's last line.
    last: BTreeMap<String, usize>,
    is_sentinel: bool,
}

impl Source {
    fn new(path: &Path, mut lines: Vec<Line>) -> Source {
        lines.iter_mut().for_each(|line| line.name = rules::usual_name(&line.name));
        let last = lines.iter().enumerate().map(|(at, line)| (line.name.clone(), at)).collect();
        Source { name: path.display().to_string(), is_sentinel: lines.iter().any(|line| line.name.starts_with("sentinel ")), lines, last }
    }

    /// The value that counts of a directive, unless it is empty.
    fn value(&self, name: &str) -> Option<&str> {
        self.lines[*self.last.get(name)?].values.last().map(String::as_str).filter(|value| !value.is_empty())
    }

    fn says(&self, name: &str, value: &str) -> bool {
        self.value(name).is_some_and(|said| said.eq_ignore_ascii_case(value))
    }

    /// Whether an ACL may keep somebody out.
    fn has_users(&self) -> bool {
        let restricts = |line: &Line| line.name == "user" && DefaultUser::of(&line.values) != Some(DefaultUser::Open);
        self.value("aclfile").is_some() || self.lines.iter().any(restricts)
    }

    fn has_tls(&self) -> bool {
        self.value("tls-port").is_some_and(|port| port != "0")
    }

    fn port_setting(&self) -> &'static str {
        if self.is_sentinel { "sentinel-port" } else { "redis-port" }
    }
}

/// The configuration that is being made.
#[derive(Default)]
struct Node {
    known: Vec<String>,
    /// The values are TOML.
    settings: BTreeMap<&'static str, String>,
    /// The parts of `announce`, with the host under an empty name.
    announced: BTreeMap<&'static str, String>,
    to_do: Vec<String>,
}

/// The error is the end of a sentence that begins with the directive's name.
type Judged = Result<Verdict, &'static str>;

fn not_needed(why: &str) -> Judged {
    Ok(Verdict::NotNeeded(why.to_owned()))
}

fn no_equal(why: &str) -> Judged {
    Ok(Verdict::NoEqual(why.to_owned()))
}

impl Node {
    /// Takes a line as this setting, unless an earlier file has set it.
    fn take(&mut self, name: &'static str, value: String) -> Judged {
        if !self.known.iter().any(|known| known == name) {
            return no_equal(&format!("this ringkv has no setting `{name}`"));
        }
        let line = format!("{name} = {value}");
        let checked = Settings::from_toml(&line, Path::new("")).map(|settings| crate::redis::settings(&settings));
        if let Ok(Err(refusal)) = checked {
            return no_equal(&refusal.text);
        }
        match self.settings.entry(name).or_insert_with(|| value.clone()) {
            earlier if *earlier != value => no_equal(&format!("a node has one `{name}`, and that is {earlier}")),
            _ => Ok(Verdict::Taken(line)),
        }
    }

    fn judge(&mut self, source: &Source, at: usize) -> Judged {
        let Line { name, values, .. } = &source.lines[at];
        let (name, last) = (&name[..], source.last[name]);
        if last != at && !REPEATED.contains(&name) && !name.starts_with("sentinel ") {
            return not_needed(&format!("{} replaces it", source.lines[last].place));
        }
        let one = || if let [value] = &values[..] { Ok(&value[..]) } else { Err("needs one value; put quotes around one with spaces") };
        let number = || one()?.parse::<u32>().or(Err("needs a whole number"));
        let port = || one()?.parse::<u16>().or(Err("needs a port from 0 to 65535"));
        match name {
            "include" => Ok(Verdict::Taken("the lines of that file follow".to_owned())),
            _ if name.starts_with("tls-") && !source.has_tls() => not_needed("TLS is off"),
            "port" | "tls-port" => self.port(source, name == "tls-port", port()?),
            "bind" => self.bind(source, values),
            "protected-mode" => not_needed("a node that other machines reach needs `secret-file` or `insecure`"),
            "requirepass" if one()?.is_empty() => not_needed("it sets no password"),
            "requirepass" if source.is_sentinel => no_equal("the Sentinel port asks for the password of the Redis port"),
            "requirepass" | "sentinel auth-pass" => self.take("secret-file", in_quotes(SECRET_FILE)),
            "user" => self.user(source, values),
            "client-output-buffer-limit" => buffer_limits(values),
            "dir" if source.is_sentinel => not_needed("there is no process beside the nodes"),
            "dir" => self.take("data", in_quotes(&folder_for(Path::new(one()?)).to_string_lossy())),
            "timeout" if number()? == 0 => not_needed(SAME_DEFAULT),
            "timeout" => self.take("idle-seconds", number()?.to_string()),
            "databases" if number()? <= DATABASES.into() => not_needed("a node has 16 databases"),
            "databases" => no_equal("a node has 16 databases"),
            "maxmemory" => match bytes_of(&values.join(" ")).ok_or("needs a size, as in 100mb or 2gb")? {
                0 => not_needed(SAME_DEFAULT),
                bytes => self.take("redis-maxmemory", in_quotes(&size_of(bytes))),
            },
            "appendfsync" => match &one()?.to_ascii_lowercase()[..] {
                "always" | "everysec" | "no" if !source.says("appendonly", "yes") => not_needed("each write is on disk before its answer"),
                "always" => self.take("redis-durability", in_quotes("sync")),
                "everysec" | "no" => self.take("redis-durability", in_quotes("interval")),
                _ => Err("needs always, everysec or no"),
            },
            "replica-priority" if number()? == 0 => no_equal(rules::ANY_MAY_LEAD),
            "cluster-require-full-coverage" if !source.says("cluster-enabled", "yes") => not_needed("it is about Redis Cluster"),
            "replica-announce-ip" | "sentinel announce-ip" if !one()?.is_empty() => self.announce("", one()?),
            "replica-announce-port" if port()? != 0 => self.announce("redis=", one()?),
            "sentinel announce-port" if port()? != 0 => self.announce("sentinel=", one()?),
            "sentinel monitor" => match self.take("sentinel-name", in_quotes(values.first().ok_or("needs the name of a master")?))? {
                Verdict::Taken(line) => Ok(Verdict::Taken(format!("{line}; the master's address and the quorum are not needed"))),
                other => Ok(other),
            },
            _ => match RENAMED.iter().find(|(theirs, _)| *theirs == name) {
                Some(_) if one()?.is_empty() => not_needed(SAME_DEFAULT),
                Some(("unixsocketperm", _)) if source.value("unixsocket").is_none() || one()? == "0" => not_needed("it has no effect"),
                Some((_, ours)) if source.is_sentinel && self.settings.contains_key(ours) => not_needed("that of the Redis port counts"),
                Some(("maxmemory-policy", ours)) => self.take(ours, in_quotes(&one()?.to_ascii_lowercase())),
                Some((_, ours)) => self.take(ours, in_quotes(one()?)),
                None => without_setting(name, values),
            },
        }
    }

    /// A node speaks TLS and plain text on one port.
    fn port(&mut self, source: &Source, is_tls: bool, port: u16) -> Judged {
        let has_plain = !source.says("port", "0");
        match (is_tls, has_plain) {
            (true, true) => no_equal("clients with TLS use the plain port, which takes both; with `port 0` this number is taken"),
            (false, false) if source.has_tls() => self.take("tls-plain", in_quotes("never")),
            (false, false) if source.is_sentinel => not_needed(SAME_DEFAULT),
            (false, false) if source.value("unixsocket").is_some() => no_equal("a node with a Unix socket keeps its Redis port"),
            (false, false) => self.take("redis-port", in_quotes("off")),
            _ => self.take(source.port_setting(), port.to_string()),
        }
    }

    /// CONFIG REWRITE adds a line for the default user, which mostly repeats what `requirepass` says.
    fn user(&mut self, source: &Source, values: &[String]) -> Judged {
        match (DefaultUser::of(values), source.value("requirepass")) {
            (Some(DefaultUser::Open), None) => not_needed("the default user may do everything here, too"),
            (Some(user), Some(password)) if user == DefaultUser::with(password) => not_needed("it repeats `requirepass`"),
            (Some(_), Some(_)) => no_equal("it contradicts `requirepass`; a node asks for the password in `secret-file`"),
            (Some(_), None) if !source.is_sentinel => self.take("secret-file", in_quotes(SECRET_FILE)),
            _ => without_setting("user", values),
        }
    }

    /// A node listens on one address, or on all. An address with `-` before it is optional for Redis.
    fn bind(&mut self, source: &Source, values: &[String]) -> Judged {
        let words: Vec<&str> =
            values.iter().flat_map(|value| value.split([' ', ','])).filter(|word| !address_of(word).is_empty()).collect();
        let widest = words.iter().map(|word| address_of(word)).min_by_key(|address| (*address != ALL_ADDRESSES, is_loopback(address)));
        let earlier = self.settings.get("host").filter(|_| source.is_sentinel).map(|host| host.trim_matches('"').to_owned());
        let host = earlier.as_deref().or(widest).ok_or("needs an address")?;
        let is_served = |address: &str| address == host || host == if address.contains(':') { "::" } else { ALL_ADDRESSES };
        let left: Vec<&str> = words.iter().copied().filter(|word| !is_served(address_of(word))).collect();
        if left.is_empty() && earlier.is_some() {
            return not_needed("all ports of a node have the same address");
        }
        let taken = self.take("host", in_quotes(host))?;
        let why = format!("a node listens on one address, so `host` is only {host}, without {}", left.join(" "));
        match left[..] {
            [] => Ok(taken),
            _ if left.iter().all(|word| ["-::1", "-::*"].contains(word)) => Ok(Verdict::Partly(why)),
            _ => no_equal(&format!("{why}; {ALL_ADDRESSES} means all of IPv4")),
        }
    }

    fn announce(&mut self, part: &'static str, value: &str) -> Judged {
        if self.announced.entry(part).or_insert_with(|| value.to_owned()) != value {
            return no_equal("a node announces one host for all its ports");
        }
        self.settings.remove("announce");
        let parts: Vec<String> = self.announced.iter().map(|(part, value)| format!("{part}{value}")).collect();
        self.take("announce", in_quotes(&parts.join(",")))
    }

    /// Adds what Redis does where a file says nothing.
    fn add_defaults(&mut self, source: &Source) {
        if !source.last.contains_key("port") {
            _ = self.take(source.port_setting(), if source.is_sentinel { "26379" } else { "6379" }.to_owned());
        }
        if source.has_tls() && !source.says("port", "0") {
            _ = self.take("tls-plain", in_quotes("anywhere"));
        }
        if source.has_tls() && source.value("tls-auth-clients").is_none() {
            self.to_do.push("Redis checked the certificates of its clients, and a node does not; give them a password".to_owned());
        }
        let has_password = self.settings.contains_key("secret-file") || self.settings.contains_key("aclfile");
        let is_reached = has_password || source.is_sentinel || source.says("protected-mode", "no");
        _ = self.take("host", in_quotes(if is_reached { ALL_ADDRESSES } else { "127.0.0.1" }));
    }

    /// A node that other machines reach needs a password, unless Redis was open on purpose.
    fn protect(&mut self, sources: &[Source]) {
        // Sentinel writes `protected-mode no` into its file by itself.
        let is_open = |source: &Source| source.says("protected-mode", "no") && !source.has_users() && !source.is_sentinel;
        if self.settings.contains_key("secret-file") {
            self.to_do.push(format!("write the password of Redis into {SECRET_FILE}"));
        } else if self.settings.get("host").is_some_and(|host| !is_loopback(host.trim_matches('"'))) {
            if sources.first().is_some_and(is_open) {
                _ = self.take("insecure", "true".to_owned());
            } else {
                _ = self.take("secret-file", in_quotes(SECRET_FILE));
                self.to_do.push(format!("other machines reach this node, so write a password into {SECRET_FILE}"));
            }
        }
        let asks_nobody = |source: &Source| source.is_sentinel && source.value("requirepass").is_none() && !source.has_users();
        if self.settings.contains_key("secret-file") && sources.iter().any(asks_nobody) {
            _ = self.take("sentinel-open", "true".to_owned());
        }
    }
}

/// The verdict on a directive that becomes no setting.
fn without_setting(name: &str, values: &[String]) -> Judged {
    let said = values.join(" ").to_ascii_lowercase();
    if let Some((_, harmless, why)) = rules::NO_EQUAL.iter().find(|(theirs, ..)| *theirs == name) {
        return if harmless.contains(&&said[..]) { not_needed(SAME_DEFAULT) } else { no_equal(why) };
    }
    if let Some((_, defaults)) = rules::AT_RUN_TIME.iter().find(|(theirs, _)| *theirs == name) {
        let words: Vec<String> = said.split(' ').map(|word| bytes_of(word).map_or(word.to_owned(), |bytes| bytes.to_string())).collect();
        return match words.join(" ") {
            value if defaults.contains(&&value[..]) => not_needed(SAME_DEFAULT),
            value if value.starts_with("replica ") || value.starts_with("slave ") => not_needed("no Redis replica connects to a node"),
            value => no_equal(&format!("send a running node `CONFIG SET {name} {}` and `CONFIG REWRITE`", in_quotes(&value))),
        };
    }
    if name.starts_with("sentinel ") {
        return not_needed("the nodes elect their leader themselves");
    }
    rules::why_not_needed(name).map_or_else(|| no_equal(UNKNOWN), not_needed)
}

/// One line may set the limits of several classes of clients.
fn buffer_limits(values: &[String]) -> Judged {
    const NAME: &str = "client-output-buffer-limit";
    let words: Vec<String> = values.iter().flat_map(|value| value.split_whitespace()).map(str::to_owned).collect();
    if words.is_empty() || !words.len().is_multiple_of(4) {
        return Err("needs a class of clients and three limits");
    }
    let changed = words.chunks(4).filter(|class| !matches!(without_setting(NAME, class), Ok(Verdict::NotNeeded(_))));
    match changed.flatten().cloned().collect::<Vec<String>>() {
        changed if !changed.is_empty() => without_setting(NAME, &changed),
        _ if words.len() == 4 => without_setting(NAME, &words),
        _ => not_needed("these are the defaults here, too, and no Redis replica connects to a node"),
    }
}

/// The address that a word of `bind` stands for.
fn address_of(word: &str) -> &str {
    match word.trim_start_matches('-') {
        "*" => ALL_ADDRESSES,
        "::*" => "::",
        address => address,
    }
}

fn is_loopback(address: &str) -> bool {
    address == "localhost" || address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// A folder of its own, on the disk that Redis uses.
fn folder_for(dir: &Path) -> PathBuf {
    if dir.ends_with("redis") || dir.ends_with("valkey") { dir.with_file_name("ringkv") } else { dir.join("ringkv-data") }
}

/// A size as a node's file has it, exact to the byte.
fn size_of(bytes: u64) -> String {
    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|(shift, _)| bytes.trailing_zeros() >= *shift);
    unit.map_or(bytes.to_string(), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}

#[cfg(test)]
mod tests;

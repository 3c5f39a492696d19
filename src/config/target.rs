//! Which node the shell client asks: flags over the environment over defaults.

use super::Access;
use super::command::path;
use super::{HOST_DEFAULT, PORT_DEFAULT, Refusal, parse};
use clap::Args;
use ringkv_wire::command::LevelsAsked;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

/// `HOST` or `HOST:PORT`.
const ADDRESS_VARIABLE: &str = "RINGKV_ADDRESS";
const SECRET_FILE_VARIABLE: &str = "RINGKV_SECRET_FILE";

/// The node that the shell client asks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub host: String,
    pub port: u16,
    pub secret_file: Option<PathBuf>,
    pub access: Access,
    pub namespace: String,
    pub level: Option<LevelsAsked>,
}

/// The cluster whose keys are saved or restored, by any of its nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Whole {
    pub host: String,
    pub port: u16,
    pub secret_file: Option<PathBuf>,
    pub access: Access,
}

#[derive(Args)]
pub(super) struct NodeFlags {
    /// The node, as in 10.0.0.1 or db1:7400 [default: $RINGKV_ADDRESS, or 127.0.0.1]
    #[arg(long, value_name = "ADDR")]
    pub host: Option<String>,
    /// Its native port [default: 7400]
    #[arg(long, value_name = "N")]
    pub port: Option<u16>,
    /// File with the node's secret [default: $RINGKV_SECRET_FILE]. Or $RINGKV_SECRET holds the secret itself
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub secret_file: Option<PathBuf>,
    #[command(flatten)]
    pub access: Access,
}

#[derive(Args)]
pub(super) struct TargetFlags {
    #[command(flatten)]
    node: NodeFlags,
    /// Namespace
    #[arg(long, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// How many replicas must answer: one, quorum, all, each_quorum or a number; one,all sets reads and writes [default: the namespace's]
    #[arg(long, value_name = "R[,W]")]
    level: Option<LevelsAsked>,
}

/// What stands before the word of the shell client may be any of these.
const FLAGS: [&str; 8] = ["--user", "--tls-ca", "--host", "--port", "--secret-file", "--namespace", "--level", "--database"];

impl NodeFlags {
    /// `variable` looks into the environment.
    pub(crate) fn resolve(self, variable: impl Fn(&str) -> Option<OsString>) -> Result<Whole, Refusal> {
        let set = |name: &str| variable(name).filter(|text| !text.is_empty());
        let (text, named_by) = match (self.host, set(ADDRESS_VARIABLE)) {
            (Some(host), _) => (host, "host"),
            (None, Some(address)) => (address.to_string_lossy().trim().to_owned(), ADDRESS_VARIABLE),
            (None, None) => (HOST_DEFAULT.to_owned(), "host"),
        };
        let (host, port) =
            split(&text).ok_or_else(|| Refusal::config(format!("{named_by}: `{text}` is no address; write 10.0.0.1 or db1:7400")))?;
        if let (Some(one), Some(other)) = (port, self.port)
            && one != other
            && named_by == "host"
        {
            return Err(Refusal::config(format!("host names port {one}, and port says {other}; leave one out")));
        }
        let secret_file = match (self.secret_file, set(SECRET_FILE_VARIABLE)) {
            (None, Some(file)) => Some(parse::path(file).map_err(|why| Refusal::config(format!("{SECRET_FILE_VARIABLE}: {why}")))?),
            (file, _) => file,
        };
        Ok(Whole { host, port: self.port.or(port).unwrap_or(PORT_DEFAULT), secret_file, access: self.access.or(&variable) })
    }
}

impl TargetFlags {
    pub(crate) fn is_default_namespace(&self) -> bool {
        self.namespace == "default"
    }

    pub(crate) fn resolve(self) -> Result<Target, Refusal> {
        let Whole { host, port, secret_file, access } = self.node.resolve(|name| std::env::var_os(name))?;
        Ok(Target { host, port, secret_file, access, namespace: self.namespace, level: self.level })
    }
}

/// Whether an address has a port.
pub(super) fn names_port(address: &str) -> bool {
    matches!(split(address), Some((_, Some(_))))
}

/// The first of the words of `call` that looks like one of its flags. Behind the command's name it is sent as a word.
pub fn flag_among(words: &[Vec<u8>]) -> Option<&'static str> {
    let name_of = |word: &Vec<u8>| {
        let name = word.split(|byte| *byte == b'=').next()?;
        FLAGS.into_iter().chain(["--tls"]).find(|flag| flag.as_bytes() == name)
    };
    words.iter().find_map(name_of)
}

// The flags of a command that scripts read. A doc comment here would replace that of the command.
#[derive(Args)]
pub(super) struct StatusFlags {
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: TargetFlags,
}

impl StatusFlags {
    /// Stores `--json`, and returns the other flags.
    pub(super) fn split(self, json: &mut bool) -> TargetFlags {
        *json = self.json;
        self.target
    }
}

/// A host, and a port where one is named. Colons of an IPv6 address without brackets name none.
fn split(text: &str) -> Option<(String, Option<u16>)> {
    let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port != 0);
    let (host, behind) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None if text.matches(':').count() == 1 => text.split_at(text.find(':')?),
        None => (text, ""),
    };
    let port = match behind.strip_prefix(':') {
        Some(digits) => Some(port(digits)?),
        None if behind.is_empty() => None,
        None => return None,
    };
    (!host.is_empty()).then(|| (host.to_owned(), port))
}

/// Puts flags that stand before the word of the shell client behind it, where clap looks for them: people type `--port 7500 get k`, too.
pub(super) fn behind_word(mut args: Vec<OsString>) -> Vec<OsString> {
    let flag_at = |at: usize| args.get(at).and_then(|arg: &OsString| arg.to_str());
    let mut at = 1;
    while let Some(arg) = flag_at(at) {
        at += match arg.split_once('=') {
            _ if FLAGS.contains(&arg) => 2,
            _ if arg == "--tls" || arg == "--json" => 1,
            Some((flag, _)) if FLAGS.contains(&flag) => 1,
            _ => break,
        };
    }
    let is_word = |arg: &OsString| !arg.as_encoded_bytes().starts_with(b"-");
    if args.get(at).is_some_and(is_word) {
        // Behind `--` nothing is a flag.
        let end = args.iter().position(|arg| arg == OsStr::new("--")).unwrap_or(args.len());
        // `call` takes no flags behind its words, so they go right behind its name.
        let end = if args[at] == "call" { at + 1 } else { end };
        args[1..end].rotate_left(at - 1);
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(host: Option<&str>, port: Option<u16>, address: &str) -> Result<(String, u16), String> {
        let flags = NodeFlags { access: Default::default(), host: host.map(str::to_owned), port, secret_file: None };
        let whole = flags.resolve(|name| (name == ADDRESS_VARIABLE).then(|| address.into())).map_err(|refusal| refusal.text)?;
        Ok((whole.host, whole.port))
    }

    #[test]
    fn a_node_is_named_by_flags_then_by_the_environment() {
        let at = |host: &str, port| Ok((host.to_owned(), port));
        assert_eq!(resolved(None, None, ""), at("127.0.0.1", 7400));
        assert_eq!(resolved(None, None, "db1:7500"), at("db1", 7500));
        assert_eq!(resolved(None, Some(7600), "db1:7500"), at("db1", 7600));
        assert_eq!(resolved(Some("db2"), None, "db1:7500"), at("db2", 7400));
        assert_eq!(resolved(Some("[::1]:7500"), None, ""), at("::1", 7500));
        assert_eq!(resolved(Some("::1"), Some(7500), ""), at("::1", 7500));
        assert!(resolved(Some("a:7500"), Some(7600), "").is_err_and(|why| why.contains("leave one out")));
        for wrong in ["a:", "a:x", "a:0", "[::1", "[::1]x", ":7400"] {
            assert!(resolved(Some(wrong), None, "").is_err_and(|why| why.contains(wrong)), "{wrong}");
            assert!(resolved(None, None, wrong).is_err_and(|why| why.contains("RINGKV_ADDRESS")), "{wrong}");
        }
    }

    #[test]
    fn a_secret_file_is_named_by_the_environment_too() {
        let flags = |secret_file: Option<&str>| NodeFlags {
            access: Default::default(),
            host: None,
            port: None,
            secret_file: secret_file.map(PathBuf::from),
        };
        let named = |name: &str| (name == SECRET_FILE_VARIABLE).then(|| OsString::from("/etc/secret"));
        assert_eq!(flags(None).resolve(named).unwrap().secret_file, Some("/etc/secret".into()));
        assert_eq!(flags(Some("mine")).resolve(named).unwrap().secret_file, Some("mine".into()));
    }

    #[test]
    fn flags_before_the_word_go_behind_it() {
        let moved = |line: &str| {
            let moved = behind_word(line.split(' ').map(OsString::from).collect());
            moved.iter().map(|arg| arg.to_string_lossy()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(moved("ringkv --port 7 get k"), "ringkv get k --port 7");
        assert_eq!(moved("ringkv --host=h --level one put k -- -v"), "ringkv put k --host=h --level one -- -v");
        assert_eq!(moved("ringkv --port 7 call get k"), "ringkv call --port 7 get k");
        for stays in
            ["ringkv", "ringkv get k --port 7", "ringkv --port 7", "ringkv --port 7 --data get", "ringkv --data get", "ringkv --port"]
        {
            assert_eq!(moved(stays), stays);
        }
    }
}

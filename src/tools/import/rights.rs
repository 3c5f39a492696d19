//! What the user of the source may do. Redis can forbid a user commands and keys; what may not be read is named, and the rest is copied.

use super::link::{Link, find};
use super::plan::Kind;
use ringkv_wire::reply::{Batch, Reply};

/// Why a key is skipped that the user may not read.
pub(crate) const FORBIDDEN: &str = "the source's user may not read it";

/// Commands without which nothing can be copied.
const NEEDED: &[&str] = &["SCAN 0 COUNT 1", "TYPE KEY", "TIME", "WATCH KEY", "UNWATCH", "MULTI", "EXEC"];

/// Commands that read keys of a type.
fn commands(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::String => &["GET KEY", "STRLEN KEY"],
        Kind::List => &["LRANGE KEY 0 0", "LLEN KEY"],
        Kind::Set => &["SMEMBERS KEY", "SSCAN KEY 0", "SCARD KEY"],
        Kind::Hash => &["HGETALL KEY", "HSCAN KEY 0", "HLEN KEY"],
        Kind::SortedSet => &["ZRANGE KEY 0 0", "ZSCAN KEY 0", "ZCARD KEY"],
        Kind::Stream => &["XRANGE KEY - +", "XLEN KEY", "XINFO STREAM KEY", "XPENDING KEY KEY"],
        Kind::Json => &["JSON.GET KEY"],
    }
}

fn name(line: &str) -> &str {
    line.split(' ').next().unwrap_or_default()
}

/// The user may not do this, with that key or at all.
pub(crate) fn forbids(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(why) if why.starts_with(b"NOPERM"))
}

/// The user may not run that command, whatever the key.
pub(crate) fn forbids_command(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(why) if why.starts_with(b"NOPERM") && find(why, b" to run "))
}

/// Commands that the user may not run.
#[derive(Debug, Default)]
pub(crate) struct Rights {
    refused: Vec<&'static str>,
}

impl Rights {
    /// Tries each command on a key that is not there.
    ///
    /// # Errors
    /// The connection is lost, or the user may not run what every import needs.
    pub(crate) fn look(source: &mut Link, key: &[u8]) -> Result<Rights, String> {
        let lines: Vec<&str> = Kind::ALL.into_iter().flat_map(commands).chain(NEEDED).copied().collect();
        let mut batch = Batch::default();
        for line in &lines {
            let words: Vec<&[u8]> = line.split(' ').map(|word| if word == "KEY" { key } else { word.as_bytes() }).collect();
            batch.add(&words);
        }
        let replies = source.ask(&batch)?;
        let refused = lines.iter().zip(&replies).filter(|(_, reply)| forbids_command(reply));
        let rights = Rights { refused: refused.map(|(line, _)| name(line)).collect() };
        match rights.missing(NEEDED) {
            missing if missing.is_empty() => Ok(rights),
            missing => Err(format!("the source's user may not run {missing}, which an import needs")),
        }
    }

    /// Those of these commands that are refused, as text.
    fn missing(&self, lines: &[&str]) -> String {
        let mut names: Vec<&str> = lines.iter().map(|line| name(line)).filter(|name| self.refused.contains(name)).collect();
        names.dedup();
        names.join(", ")
    }

    /// Why keys of a type cannot be read, if they cannot.
    pub(crate) fn hindrance(&self, kind: Kind) -> Option<String> {
        let missing = self.missing(commands(kind));
        (!missing.is_empty()).then(|| format!("the source's user may not run {missing}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_commands_are_named_and_refused_keys_are_no_refused_commands() {
        let error = |text: &str| Reply::Error(text.into());
        let (command, older) = (
            "NOPERM User app has no permissions to run the 'get' command",
            "NOPERM this user has no permissions to run the 'get' command or its subcommand",
        );
        assert!([command, older].iter().all(|text| forbids_command(&error(text)) && forbids(&error(text))));
        let key = error("NOPERM No permissions to access a key");
        assert!(forbids(&key) && !forbids_command(&key) && !forbids(&error("ERR no such key")) && !forbids(&Reply::Null));
        let rights = Rights { refused: vec!["HSCAN", "XINFO", "HLEN"] };
        assert_eq!(rights.hindrance(Kind::Hash).as_deref(), Some("the source's user may not run HSCAN, HLEN"));
        assert_eq!(rights.hindrance(Kind::Set), None);
    }
}

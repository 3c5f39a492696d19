//! MIGRATE: what its words ask for, and what the target is told. The submodules move values of any size, piece by piece.

pub mod dump_piece;
pub mod piece;
pub(crate) mod restore_piece;
pub mod rows;

use super::db::{CommandError, Db, Done, NOT_INTEGER, SYNTAX};
use crate::keys::dump::pack;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::time::Duration;

const PATIENCE_MS: i64 = 1000;

/// Keys that go to another server.
#[derive(Clone, Copy, Debug)]
pub struct Migrate<'a> {
    pub host: &'a [u8],
    pub port: &'a [u8],
    pub keys: Args<'a>,
    /// Its number at the target, which knows whether there is one.
    pub database: i64,
    /// The target may say nothing for so long.
    pub patience: Duration,
    /// The keys stay here.
    pub copies: bool,
    pub replaces: bool,
    /// A user, if one was named, and a password.
    pub login: Option<(Option<&'a [u8]>, &'a [u8])>,
}

impl<'a> Migrate<'a> {
    /// # Errors
    /// The words make no sense.
    pub fn parse(args: Args<'a>) -> Result<Migrate<'a>, CommandError> {
        let word = |at: usize| args.get(at).unwrap_or_default();
        let (mut keys, mut copies, mut replaces, mut login) = (args.from(3).first(1), false, false, None);
        let mut at = 6;
        while at < args.len() {
            let behind = args.len() - at - 1;
            match () {
                () if args.is(at, "copy") => copies = true,
                () if args.is(at, "replace") => replaces = true,
                () if args.is(at, "auth") && behind >= 1 => {
                    login = Some((None, word(at + 1)));
                    at += 1;
                }
                () if args.is(at, "auth2") && behind >= 2 => {
                    login = Some((Some(word(at + 1)), word(at + 2)));
                    at += 2;
                }
                () if args.is(at, "keys") => {
                    if !args[3].is_empty() {
                        return Err("ERR When using MIGRATE KEYS option, the key argument must be set to the empty string".into());
                    }
                    keys = args.from(at + 1);
                    break;
                }
                () => return Err(SYNTAX.into()),
            }
            at += 1;
        }
        let patience_ms = Some(parse_i64(&args[5]).ok_or(NOT_INTEGER)?).filter(|ms| *ms > 0).unwrap_or(PATIENCE_MS);
        let database = parse_i64(&args[4]).ok_or(NOT_INTEGER)?;
        let patience = Duration::from_millis(patience_ms.unsigned_abs());
        Ok(Migrate { host: word(1), port: word(2), keys, database, patience, copies, replaces, login })
    }
}

/// The RESTORE that the target is sent for a key, or 0 where there is no such key. It may say REPLACE behind the key.
pub fn depart(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let Some((value, deadline_ms)) = pack(db, &args[1])? else {
        out.int(0);
        return Ok(());
    };
    let ttl_ms = if deadline_ms == 0 { 0 } else { deadline_ms.saturating_sub(db.now_ms).max(1) };
    out.array(args.len() + 2);
    [&b"RESTORE"[..], &args[1], ttl_ms.to_string().as_bytes(), &value].into_iter().for_each(|word| out.bulk(word));
    args.from(2).iter().for_each(|word| out.bulk(word));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::resp::OwnedArgs;

    fn parsed(line: &str) -> Result<String, String> {
        let mut args = OwnedArgs::default();
        line.split(' ').for_each(|word| args.push(word.trim_matches('"').as_bytes()));
        let shown = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
        match Migrate::parse(args.args()) {
            Ok(asked) => {
                let keys: Vec<String> = asked.keys.iter().map(shown).collect();
                let login = asked.login.map(|(user, password)| format!("{}:{}", user.map(shown).unwrap_or_default(), shown(password)));
                let (flags, ms) = ((u8::from(asked.copies), u8::from(asked.replaces)), asked.patience.as_millis());
                Ok(format!("{} {} {ms} {flags:?} {}", keys.join(","), asked.database, login.unwrap_or_default()))
            }
            Err(CommandError::Reply(text)) => Err(text.into_owned()),
            Err(CommandError::Retry) => Err("missing".to_owned()),
        }
    }

    #[test]
    fn its_words_are_read_as_redis_reads_them() {
        let ok = |text: &str| Ok(text.to_owned());
        assert_eq!(parsed("migrate h 1 k 0 200"), ok("k 0 200 (0, 0) "));
        assert_eq!(parsed("migrate h 1 k -3 0 copy REPLACE auth p"), ok("k -3 1000 (1, 1) :p"));
        assert_eq!(parsed("migrate h 1 \"\" 5 -1 auth2 u p keys copy replace"), ok("copy,replace 5 1000 (0, 0) u:p"));
        assert_eq!(parsed("migrate h 1 \"\" 0 1 keys"), ok(" 0 1 (0, 0) "));
        for line in ["migrate h 1 k 0 1 nope", "migrate h 1 k 0 1 auth", "migrate h 1 k 0 1 auth2 u"] {
            assert_eq!(parsed(line), Err(SYNTAX.to_owned()), "{line}");
        }
        assert_eq!(parsed("migrate h 1 k x 1"), Err(NOT_INTEGER.to_owned()));
        assert_eq!(parsed("migrate h 1 k 0 1.5"), Err(NOT_INTEGER.to_owned()));
        assert!(parsed("migrate h 1 k 0 1 keys a").is_err_and(|text| text.contains("empty string")));
    }
}

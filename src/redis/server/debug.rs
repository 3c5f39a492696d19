//! DEBUG: what test suites of clients use, and what harms nobody.

use ringkv_command::db::Done;
use ringkv_command::db::stress;
use ringkv_command::keys::glob::{self, fits};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};

const HELP: [&str; 17] = [
    "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ERROR <text>",
    "    Answers with this error.",
    "OBJECT <key>",
    "    Describes how a value is stored.",
    "PROTOCOL <type>",
    "    Answers with a value of this type of the protocol.",
    "RELOAD",
    "    Waits until all data is on disk.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Changes nothing: no expired key is ever seen.",
    "SLEEP <seconds>",
    "    Answers after this time. Other clients are served meanwhile.",
    "STRINGMATCH-LEN <length> <pattern>",
    "    Tells whether a text of so many letters fits a pattern.",
    "HELP",
    "    Shows this.",
];
const LETTERS_MAX: i64 = 1 << 20;

/// Words that need nothing but their arguments.
pub(crate) fn at_once(args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    match args.len() {
        2 if args.is(1, "help") => {
            answer.array(HELP.len());
            HELP.iter().for_each(|line| answer.status(line));
        }
        2 if cfg!(debug_assertions) && args.is(1, "stress") => {
            let counts = stress::counts().ok_or("ERR this node does not run in stress mode")?;
            answer.map(counts.len());
            for (path, count) in counts {
                answer.bulk(path.as_bytes());
                answer.count(count as usize);
            }
        }
        3 if args.is(1, "error") => {
            return Err(String::from_utf8_lossy(&args[2]).replace(['\r', '\n'], " ").into());
        }
        3 if args.is(1, "set-active-expire") => answer.ok(),
        4 if args.is(1, "stringmatch-len") => {
            let letters = parse_i64(&args[2]).filter(|letters| (0..=LETTERS_MAX).contains(letters));
            let letters = letters.ok_or("ERR value is not an integer or out of range")?;
            glob::check(&args[3])?;
            answer.int(i64::from(fits(&args[3], &vec![b'a'; letters as usize])));
        }
        3 if args.is(1, "protocol") => protocol(args, answer)?,
        _ => {
            let word = args[1].escape_ascii();
            return Err(format!("ERR unknown subcommand or wrong number of arguments for '{word}'. Try DEBUG HELP.").into());
        }
    }
    Ok(())
}

/// A value of each type, for the tests of clients.
fn protocol(args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    let is_resp3 = answer.is_resp3;
    let mut put = |resp3: &[u8], resp2: &[u8]| answer.out.extend_from_slice(if is_resp3 { resp3 } else { resp2 });
    match () {
        () if args.is(2, "string") => put(b"$11\r\nHello World\r\n", b"$11\r\nHello World\r\n"),
        () if args.is(2, "integer") => put(b":12345\r\n", b":12345\r\n"),
        () if args.is(2, "double") => put(b",3.141\r\n", b"$5\r\n3.141\r\n"),
        () if args.is(2, "null") => put(b"_\r\n", b"$-1\r\n"),
        () if args.is(2, "array") => put(b"*3\r\n:0\r\n:1\r\n:2\r\n", b"*3\r\n:0\r\n:1\r\n:2\r\n"),
        () if args.is(2, "set") => put(b"~3\r\n:0\r\n:1\r\n:2\r\n", b"*3\r\n:0\r\n:1\r\n:2\r\n"),
        () if args.is(2, "map") => put(b"%3\r\n:0\r\n#f\r\n:1\r\n#t\r\n:2\r\n#f\r\n", b"*6\r\n:0\r\n:0\r\n:1\r\n:1\r\n:2\r\n:0\r\n"),
        () if args.is(2, "attrib") => {
            let before = b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n".as_slice();
            let text = b"$39\r\nSome real reply following the attribute\r\n".as_slice();
            put(&[before, text].concat(), text);
        }
        () if args.is(2, "push") && is_resp3 => {
            put(b">2\r\n$16\r\nserver-cpu-usage\r\n:42\r\n$40\r\nSome real reply following the push reply\r\n", b"")
        }
        () if args.is(2, "push") => return Err("ERR RESP2 is not supported by this command".into()),
        () if args.is(2, "true") => put(b"#t\r\n", b":1\r\n"),
        () if args.is(2, "false") => put(b"#f\r\n", b":0\r\n"),
        () if args.is(2, "verbatim") => put(b"=29\r\ntxt:This is a verbatim\nstring\r\n", b"$25\r\nThis is a verbatim\nstring\r\n"),
        () if args.is(2, "bignum") => {
            put(b"(1234567999999999999999999999999999999\r\n", b"$37\r\n1234567999999999999999999999999999999\r\n");
        }
        () => {
            return Err("ERR Wrong protocol type name. Please use one of the following: \
                        string|integer|double|null|array|set|map|attrib|push|verbatim|true|false"
                .into());
        }
    }
    Ok(())
}

//! Commands as others may read them: without passwords, and with quotes around each word.

use ringkv_command::table::{Action, CommandSpec, How, Server};
use ringkv_wire::resp::Args;

const REDACTED: &[u8] = b"(redacted)";

/// Places of arguments that nobody else may read.
fn secrets(row: &CommandSpec, args: Args<'_>) -> Vec<usize> {
    let behind = |word: &str, count: usize| {
        let at = (1..args.len()).find(|at| args.is(*at, word));
        at.map_or(0..0, |at| at + 1..args.len().min(at + 1 + count))
    };
    let is_secret = |name: &[u8]| {
        let name = name.to_ascii_lowercase();
        ["requirepass", "masterauth", "masteruser", "tls-key-file-pass", "tls-client-key-file-pass"]
            .iter()
            .any(|known| name == known.as_bytes())
    };
    match (row.how, row.action) {
        (How::Own(Server::Auth), _) => (1..args.len()).collect(),
        (_, Action::AclSetuser | Action::AclGetuser | Action::AclDeluser) => (2..args.len()).collect(),
        (How::Own(Server::Feed), _) if args.is(1, "apply") => vec![5],
        (How::Own(Server::Hello), _) => behind("auth", 2).collect(),
        (How::Own(Server::Migrate), _) => behind("auth", 1).chain(behind("auth2", 2)).collect(),
        (_, Action::ConfigSet) => (3..args.len()).step_by(2).filter(|at| is_secret(&args[at - 1])).collect(),
        _ => Vec::new(),
    }
}

/// The words of a command without its secrets.
pub(crate) fn without_secrets<'a>(row: &CommandSpec, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let secrets = secrets(row, args);
    (0..args.len()).filter_map(move |at| if secrets.contains(&at) { Some(REDACTED) } else { args.get(at) })
}

/// A word in quotes, as MONITOR shows it.
pub(crate) fn quote(word: &[u8], line: &mut Vec<u8>) {
    line.push(b'"');
    for byte in word {
        match byte {
            b'"' | b'\\' => line.extend([b'\\', *byte]),
            b'\n' => line.extend(b"\\n"),
            b'\r' => line.extend(b"\\r"),
            b'\t' => line.extend(b"\\t"),
            7 => line.extend(b"\\a"),
            8 => line.extend(b"\\b"),
            b' '..=b'~' => line.push(*byte),
            _ => line.extend(format!("\\x{byte:02x}").as_bytes()),
        }
    }
    line.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_command::table::words::row_of;
    use ringkv_wire::resp::OwnedArgs;

    #[test]
    fn commands_are_shown_in_quotes_and_without_secrets() {
        let shown = |words: &[&str]| {
            let mut args = OwnedArgs::default();
            words.iter().for_each(|word| args.push(word.as_bytes()));
            let (args, mut line) = (args.args(), Vec::new());
            without_secrets(row_of(args).expect("a command"), args).for_each(|word| quote(word, &mut line));
            String::from_utf8(line).expect("only ASCII")
        };
        assert_eq!(shown(&["set", "a\"\\b", "\n\u{7}é"]), r#""set""a\"\\b""\n\a\xc3\xa9""#);
        assert_eq!(shown(&["auth", "user", "secret"]), r#""auth""(redacted)""(redacted)""#);
        assert_eq!(shown(&["HELLO", "3", "AUTH", "u", "p", "setname", "x"]), r#""HELLO""3""AUTH""(redacted)""(redacted)""setname""x""#);
        assert_eq!(shown(&["config", "set", "requirepass", "x", "a", "b"]), r#""config""set""requirepass""(redacted)""a""b""#);
    }
}

//! The address of the server that is copied, as a URL.

use super::link::Server;
use super::show;
use ringkv_base::limits::DATABASES;

const FORM: &str = "as in redis://10.0.0.1:6379 or redis://USER:PASSWORD@HOST:6379/0";
const PORT_DEFAULT: u16 = 6379;

/// What is copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub server: Server,
    /// `None`: all.
    pub database: Option<u8>,
}

/// Reads `redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]`, or `rediss://` for TLS. User and password may be percent-encoded.
///
/// # Errors
/// A clause that says what is wrong. It never shows the password.
pub(crate) fn parse(url: &str) -> Result<Source, String> {
    let Some((scheme, rest)) = url.split_once("://") else { return Err(format!("the source is a URL, {FORM}")) };
    match &scheme.to_ascii_lowercase()[..] {
        "redis" | "rediss" => {}
        _ => return Err(format!("the source is a URL with redis://, {FORM}")),
    }
    if rest.contains(['?', '#']) {
        return Err(format!("the source has no `?` or `#`; write them as %3F and %23 in a password, {FORM}"));
    }
    // A password may have an `@` that nobody encoded.
    let (login, place) = rest.rsplit_once('@').map_or((None, rest), |(login, place)| (Some(login), place));
    let (place, database) = place.split_once('/').map_or((place, ""), |(place, database)| (place, database));
    let database =
        match database {
            "" => None,
            number => {
                Some(number.parse().ok().filter(|number| *number < DATABASES).ok_or_else(|| {
                    format!("the database `{}` is no number from 0 to {}, {FORM}", show(number.as_bytes()), DATABASES - 1)
                })?)
            }
        };
    let (host, port) = match place.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, rest)) => (host, rest),
        None => place.find(':').map_or((place, ""), |at| place.split_at(at)),
    };
    if host.is_empty() || host.chars().any(|letter| letter.is_whitespace() || letter.is_control()) {
        return Err(format!("the source names no host, {FORM}"));
    }
    let port = match port.strip_prefix(':') {
        None if port.is_empty() => PORT_DEFAULT,
        port => port
            .and_then(|port| port.parse().ok())
            .filter(|port| *port > 0)
            .ok_or_else(|| format!("the source's port is no number from 1 to 65535, {FORM}"))?,
    };
    let (user, password) = match login {
        None => (None, None),
        Some(login) => {
            let (user, password) = login.split_once(':').unwrap_or((login, ""));
            (Some(decode(user)?).filter(|user| !user.is_empty()), Some(decode(password)?).filter(|password| !password.is_empty()))
        }
    };
    Ok(Source {
        server: Server { host: host.to_owned(), port, user, password, tls: scheme.eq_ignore_ascii_case("rediss").then(Default::default) },
        database,
    })
}

fn decode(text: &str) -> Result<Vec<u8>, String> {
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    while let Some((byte, behind)) = rest.split_first() {
        rest = behind;
        if *byte != b'%' {
            bytes.push(*byte);
            continue;
        }
        let digit = |at: usize| behind.get(at).and_then(|digit| (*digit as char).to_digit(16));
        let (Some(high), Some(low)) = (digit(0), digit(1)) else {
            return Err("a `%` in the user or password needs two hexadecimal digits behind it; `%` itself is %25".to_owned());
        };
        bytes.push((high * 16 + low) as u8);
        rest = &behind[2..];
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(url: &str) -> (String, Option<String>, Option<String>, Option<u8>) {
        let Source { server, database } = parse(url).unwrap_or_else(|why| panic!("{url}: {why}"));
        let text = |bytes: Option<Vec<u8>>| bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        (server.address(), text(server.user), text(server.password), database)
    }

    #[test]
    fn a_url_names_server_login_and_database() {
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(source("redis://old"), ("old:6379".into(), None, None, None));
        assert_eq!(source("REDIS://old:1/"), ("old:1".into(), None, None, None));
        assert_eq!(source("redis://:p%40%25@10.0.0.1:6380/15"), ("10.0.0.1:6380".into(), None, some("p@%"), Some(15)));
        assert_eq!(source("redis://ada:a:b@c@[::1]:7000/0"), ("[::1]:7000".into(), some("ada"), some("a:b@c"), Some(0)));
        assert_eq!(source("redis://:@old"), ("old:6379".into(), None, None, None));
        assert_eq!(source("redis://ada@old"), ("old:6379".into(), some("ada"), None, None));
    }

    #[test]
    fn a_wrong_url_is_told_without_its_password() {
        let cases = [
            ("localhost:6379", "is a URL"),
            ("http://old", "redis://"),
            ("redis://", "names no host"),
            ("redis://:secret@/1", "names no host"),
            ("redis://:secret@old:0", "port"),
            ("redis://:secret@old:99999", "port"),
            ("redis://[::1]6379", "port"),
            ("redis://old/16", "0 to 15"),
            ("redis://old/-1", "0 to 15"),
            ("redis://old/\u{1b}[2J", "\\x1b[2J"),
            ("redis://old/1?x", "%3F"),
            ("redis://:secret%4@old", "hexadecimal"),
        ];
        for (url, part) in cases {
            let why = parse(url).expect_err(url);
            assert!(why.contains(part) && !why.contains("secret"), "{url}: {why}");
        }
    }
}

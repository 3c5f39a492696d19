//! Connecting: blocking, within a time limit, until the server has said what it is.

use super::Stream;
use super::in_order::{Line, length, line, name};
use super::{Greeted, Protocol, Target, resp};
use std::io::{self, Read};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// A hello must be answered within this.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// A hello's answer is shorter than this.
const HELLO_BYTES_MAX: usize = 64 * 1024;
const INFO: &[u8] = b"*2\r\n$4\r\nINFO\r\n$6\r\nserver\r\n";
/// The name of a node of a Redis Cluster ends with this.
pub(super) const CLUSTER_MARK: &str = " cluster";

/// Connects to `host:port` and logs in. The native hello is left to the routing core.
///
/// # Errors
/// The system's, or `InvalidData` with what the server said.
pub fn connect(target: &Target, address: &str, credential: &[u8]) -> io::Result<Greeted> {
    let mut result = Err(io::Error::new(io::ErrorKind::NotFound, "the host has no address"));
    for address in address.to_socket_addrs()? {
        result = TcpStream::connect_timeout(&address, HELLO_TIMEOUT);
        if result.is_ok() {
            break;
        }
    }
    let stream = result?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(HELLO_TIMEOUT))?;
    let mut stream = Stream::new(stream, target.tls.as_ref().map(|tls| tls.pipe(address)).transpose()?.unwrap_or_default())?;
    let server = match target.protocol {
        Protocol::Native => None,
        Protocol::Resp | Protocol::RespWait => Some(greet_resp(&mut stream, credential)?),
        Protocol::MemcachedText | Protocol::MemcachedMeta => Some(greet_memcached(&mut stream)?),
    };
    stream.set_nonblocking(true)?;
    Ok(Greeted { stream, server })
}

/// What a server of Redis or memcached says of itself.
pub(crate) fn info(stream: &mut Stream, protocol: Protocol) -> io::Result<String> {
    if protocol.is_memcached() { greet_memcached(stream) } else { Ok(String::from_utf8_lossy(&ask(stream, INFO, resp_len)?).into_owned()) }
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn read_some(stream: &mut Stream, chunk: &mut [u8]) -> io::Result<usize> {
    match stream.read(chunk)? {
        0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection in the hello")),
        len => Ok(len),
    }
}

/// AUTH where there is a credential, then INFO for the version.
fn greet_resp(stream: &mut Stream, credential: &[u8]) -> io::Result<String> {
    let mut out = Vec::new();
    if !credential.is_empty() {
        let words =
            ringkv::base::credential::user_and_password(credential).map_or(vec![credential], |(user, password)| vec![user, password]);
        resp::put_command(&mut out, &[&[&b"AUTH"[..]], &words[..]].concat());
        let answer = ask(stream, &out, resp_len)?;
        if answer != b"+OK\r\n" {
            return Err(invalid(format!("the server refused the credential: {}", name(&answer).trim_end())));
        }
    }
    let info = ask(stream, INFO, resp_len)?;
    if info.starts_with(b"-NOAUTH") || info.starts_with(b"-NOPERM") {
        return Err(invalid(format!("the server wants a --secret-file: {}", name(&info).trim_end())));
    }
    // Not everything that speaks RESP has an INFO.
    let version = info.split(|&byte| byte == b'\n').find_map(|line| line.strip_prefix(b"redis_version:"));
    let is_cluster = info.split(|&byte| byte == b'\n').any(|line| line.ends_with(b"_mode:cluster\r"));
    let server = version.map_or("speaks RESP2".into(), |version| format!("redis {}", name(version).trim_end()));
    Ok(if is_cluster { server + CLUSTER_MARK } else { server })
}

/// The length of a status, an error or a bulk string.
fn resp_len(input: &[u8]) -> Result<Option<usize>, &'static str> {
    match line(input) {
        Line::More => Ok(None),
        Line::TooLong => Err("a line without an end"),
        Line::Whole([b'+' | b'-', ..], used) => Ok(Some(used)),
        Line::Whole([b'$', digits @ ..], used) => {
            let len = length(digits).ok_or("an impossible length")?;
            Ok(Some(used + len + 2))
        }
        Line::Whole(..) => Err("no answer of RESP2"),
    }
}

fn greet_memcached(stream: &mut Stream) -> io::Result<String> {
    let answer = ask(stream, b"version\r\n", |input| match line(input) {
        Line::More => Ok(None),
        Line::TooLong => Err("a line without an end"),
        Line::Whole(_, used) => Ok(Some(used)),
    })?;
    let version = answer.strip_prefix(b"VERSION ").ok_or_else(|| invalid(format!("this is no memcached: {:?}", name(&answer))))?;
    Ok(format!("memcached {}", name(version).trim_end()))
}

/// Sends a request and reads its one answer, whose length `len_of` finds.
fn ask(stream: &mut Stream, request: &[u8], len_of: impl Fn(&[u8]) -> Result<Option<usize>, &'static str>) -> io::Result<Vec<u8>> {
    stream.send(request)?;
    let (mut answer, mut chunk) = (Vec::new(), [0; 4096]);
    loop {
        let len = read_some(stream, &mut chunk)?;
        answer.extend_from_slice(&chunk[..len]);
        let sense = |reason: &str| invalid(format!("the answer to the hello makes no sense: {reason}: {:?}", name(&answer)));
        match len_of(&answer).map_err(sense)? {
            Some(len) if answer.len() == len => return Ok(answer),
            Some(len) if answer.len() > len => return Err(sense("more than was asked for")),
            _ if answer.len() > HELLO_BYTES_MAX => return Err(sense("far too long")),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::net::TcpListener;

    /// What connecting says to a server that answers each read with the next line.
    fn greet(protocol: Protocol, credential: &[u8], answers: &[&str]) -> io::Result<String> {
        let answers: Vec<String> = answers.iter().map(|&answer| answer.to_owned()).collect();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = Target { tls: None, protocol, addresses: vec![listener.local_addr().unwrap().to_string()] };
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for answer in answers {
                let mut request = [0; 4096];
                assert!(stream.read(&mut request).unwrap() > 0);
                for byte in answer.as_bytes() {
                    stream.write_all(&[*byte]).unwrap();
                }
            }
        });
        let greeted = connect(&target, &target.addresses[0], credential).map(|greeted| greeted.server.unwrap());
        server.join().unwrap();
        greeted
    }

    #[test]
    fn servers_say_what_they_are_and_strangers_are_refused() {
        let info = "$32\r\n# Server\r\nredis_version:7.0.15\r\n\r\n";
        assert_eq!(greet(Protocol::Resp, b"", &[info]).unwrap(), "redis 7.0.15");
        assert_eq!(greet(Protocol::Resp, b"pw", &["+OK\r\n", "-ERR unknown command\r\n"]).unwrap(), "speaks RESP2");
        assert_eq!(greet(Protocol::MemcachedMeta, b"", &["VERSION 1.6.18\r\n"]).unwrap(), "memcached 1.6.18");
        for (protocol, credential, answers) in [
            (Protocol::Resp, &b""[..], &["-NOAUTH Authentication required.\r\n"][..]),
            (Protocol::Resp, b"pw", &["-WRONGPASS invalid\r\n"]),
            (Protocol::Resp, b"", &["HTTP/1.1 400 Bad Request\r\n"]),
            (Protocol::Resp, b"", &["$9999999999\r\n"]),
            (Protocol::MemcachedText, b"", &["-ERR unknown command\r\n"]),
            (Protocol::MemcachedText, b"", &[]),
        ] {
            assert!(greet(protocol, credential, answers).is_err(), "{answers:?}");
        }
    }
}

//! Reads redirections and the reply to CLUSTER SLOTS (Redis Cluster specification, "Redirection and resharding").

use super::in_order::{Line, length, line};
use crate::nodes::address_of;
use std::ops::RangeInclusive;

pub const SLOTS: usize = 16_384;
pub const ASK_SLOTS: &[u8] = b"*2\r\n$7\r\nCLUSTER\r\n$5\r\nSLOTS\r\n";
pub const ASKING: &[u8] = b"*1\r\n$6\r\nASKING\r\n";

const DEPTH_MAX: usize = 8;
const REPLY_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, PartialEq)]
pub struct Redirection {
    pub slot: u16,
    pub address: String,
    /// ASK holds for one request, and MOVED for all.
    pub is_ask: bool,
}

/// The redirection with which `input` begins. `sender` is the address of the node that has answered.
pub fn redirection(input: &[u8], sender: &str) -> Option<Redirection> {
    let Line::Whole(line, _) = line(input) else { return None };
    let [kind @ ("-MOVED" | "-ASK"), slot, endpoint] = str::from_utf8(line).ok()?.split(' ').collect::<Vec<_>>()[..] else { return None };
    let (host, port) = endpoint.rsplit_once(':')?;
    let slot = slot.parse().ok().filter(|slot| usize::from(*slot) < SLOTS)?;
    Some(Redirection { slot, address: resolve(host, port.parse().ok()?, sender)?, is_ask: kind == "-ASK" })
}

/// An empty host is the sender's, and `?` is unknown.
fn resolve(host: &str, port: u16, sender: &str) -> Option<String> {
    let host = if host.is_empty() { sender.rsplit_once(':')?.0 } else { host };
    (host != "?" && port > 0).then(|| address_of(host, port))
}

/// Any reply of RESP2.
pub enum Reply<'a> {
    /// A status, an error, a number or a string. Null is empty.
    Text(&'a [u8]),
    Array(Vec<Reply<'a>>),
}

impl<'a> Reply<'a> {
    /// The first reply and its length. None: more must arrive.
    ///
    /// # Errors
    /// The input is no RESP2, or beyond the bounds.
    pub fn parse(input: &'a [u8]) -> Result<Option<(Reply<'a>, usize)>, &'static str> {
        if input.len() > REPLY_BYTES_MAX { Err("a reply without an end") } else { Reply::parse_at(input, 0) }
    }

    fn parse_at(input: &'a [u8], depth: usize) -> Result<Option<(Reply<'a>, usize)>, &'static str> {
        match line(input) {
            Line::More => Ok(None),
            Line::Whole(b"$-1" | b"*-1", used) => Ok(Some((Reply::Text(b""), used))),
            Line::Whole([b'+' | b'-' | b':', text @ ..], used) => Ok(Some((Reply::Text(text), used))),
            Line::Whole([b'$', digits @ ..], used) => {
                let end = used + length(digits).ok_or("an impossible length")?;
                Ok((input.len() >= end + 2).then(|| (Reply::Text(&input[used..end]), end + 2)))
            }
            Line::Whole([b'*', digits @ ..], mut used) if depth < DEPTH_MAX => {
                let mut items = Vec::new();
                for _ in 0..length(digits).ok_or("an impossible length")? {
                    let Some((item, bytes)) = Reply::parse_at(&input[used..], depth + 1)? else { return Ok(None) };
                    items.push(item);
                    used += bytes;
                }
                Ok(Some((Reply::Array(items), used)))
            }
            Line::Whole(..) | Line::TooLong => Err("no answer of RESP2"),
        }
    }

    fn items(&self) -> &[Reply<'a>] {
        if let Reply::Array(items) = self { items } else { &[] }
    }

    fn item<T: std::str::FromStr>(&self, index: usize) -> Option<T> {
        if let Reply::Text(text) = self.items().get(index)? { str::from_utf8(text).ok()?.parse().ok() } else { None }
    }

    /// The ranges of a reply to CLUSTER SLOTS, each with the address of its master. An error has none.
    pub fn masters(&self, sender: &str) -> Vec<(RangeInclusive<usize>, String)> {
        let range = |row: &Reply<'_>| {
            let (first, last, master) = (row.item::<usize>(0)?, row.item::<usize>(1)?, row.items().get(2)?);
            let address = resolve(&master.item::<String>(0)?, master.item(1)?, sender)?;
            (first <= last && last < SLOTS).then_some((first..=last, address))
        };
        self.items().iter().filter_map(range).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirections_name_any_kind_of_host() {
        let address = |text: &str| redirection(text.as_bytes(), "[::2]:1").map(|to| to.address);
        assert_eq!(address("-MOVED 3 ::1:7\r\n").unwrap(), "[::1]:7");
        assert_eq!(address("-ASK 3 :7\r\n").unwrap(), "[::2]:7");
        assert!(
            ["-MOVED 16384 h:7\r\n", "-MOVED 3 ?:7\r\n", "-MOVED 3\r\n", "-ERR 3 h:7\r\n"].into_iter().all(|text| address(text).is_none())
        );
    }

    #[test]
    fn slots_are_read_only_when_whole_and_possible() {
        let input = b"*2\r\n*3\r\n:0\r\n:9\r\n*4\r\n$-1\r\n:7\r\n$2\r\nid\r\n*0\r\n*3\r\n:10\r\n:16384\r\n*2\r\n$1\r\nb\r\n:7\r\n";
        let (reply, used) = Reply::parse(input).unwrap().unwrap();
        assert_eq!((reply.masters("a:1"), used), (vec![(0..=9, "a:7".to_owned())], input.len()));
        assert!((0..input.len()).all(|cut| matches!(Reply::parse(&input[..cut]), Ok(None))));
        assert!(Reply::parse(&b"*1\r\n".repeat(1000)).is_err());
    }
}

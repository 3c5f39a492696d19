//! A client of the Redis port.

use super::{PATIENCE, becomes};
use ringkv::wire::reply::{self, Batch, Reply};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

/// A short command that stores a long string, and answers 1. SETRANGE would leave a hole, which takes no room.
pub fn set_long(key: &str, text: &str, times: usize) -> String {
    format!("eval \"redis.call('set', KEYS[1], string.rep('{text}', {times})) return 1\" 1 {key}")
}

/// A client that types its requests, and shows answers in one line.
pub struct Typed {
    pub reader: BufReader<TcpStream>,
}

impl Typed {
    pub fn connect(address: SocketAddr) -> Typed {
        let stream = TcpStream::connect(address).expect("the port is open");
        stream.set_read_timeout(Some(PATIENCE)).expect("a time limit");
        Typed { reader: BufReader::new(stream) }
    }

    /// The same in the newer protocol, in which messages come at any time.
    pub fn connect_resp3(address: SocketAddr) -> Typed {
        let mut client = Typed::connect(address);
        client.send("hello 3");
        while client.answer() != "modules" {}
        assert_eq!(client.answer(), "[]");
        client
    }

    pub fn send(&mut self, line: &str) {
        self.reader.get_mut().write_all(format!("{line}\r\n").as_bytes()).expect("the node takes it");
    }

    /// Sends words of any length and content.
    pub fn send_words(&mut self, words: &[impl AsRef<[u8]>]) {
        let mut batch = Batch::default();
        batch.add(&words.iter().map(AsRef::as_ref).collect::<Vec<_>>());
        self.reader.get_mut().write_all(&batch.bytes).expect("the node takes it");
    }

    /// Sends such words, and returns the reply with its types and bytes.
    pub fn reply(&mut self, words: &[&[u8]]) -> Reply {
        self.send_words(words);
        reply::read(&mut self.reader, usize::MAX).expect("the server answers")
    }

    /// Waits until `INFO clients` has exactly this line.
    pub fn await_clients(&mut self, wanted: &str) {
        assert!(becomes(PATIENCE, || self.ask("info clients").lines().any(|line| line == wanted)), "INFO never has {wanted}");
    }

    pub fn answer(&mut self) -> String {
        let mut line = String::new();
        self.reader.read_line(&mut line).expect("an answer in time");
        let line = line.trim_end().to_owned();
        let count: i64 = line.get(1..).and_then(|text| text.parse().ok()).unwrap_or(0);
        match line.as_bytes().first() {
            Some(b'$' | b'=') if count >= 0 => {
                let mut text = vec![0; count as usize + 2];
                self.reader.read_exact(&mut text).expect("the rest");
                String::from_utf8_lossy(&text[..count as usize]).into_owned()
            }
            Some(b'*' | b'>' | b'~') if count >= 0 => format!("[{}]", (0..count).map(|_| self.answer()).collect::<Vec<_>>().join(" ")),
            _ => line,
        }
    }

    /// As `answer`, but it is empty if the connection has ended.
    pub fn try_answer(&mut self) -> String {
        if self.reader.fill_buf().is_ok() { self.answer() } else { String::new() }
    }

    /// As `ask`, but the answer is empty if the connection has ended.
    pub fn try_ask(&mut self, line: &str) -> String {
        let sent = self.reader.get_mut().write_all(format!("{line}\r\n").as_bytes());
        match sent.and_then(|()| self.reader.fill_buf().map(drop)) {
            Ok(()) => self.answer(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("{line:.200}: no answer in time"),
            Err(_) => String::new(),
        }
    }

    /// Sends all commands of `asked -> answer; asked -> answer` at once. Of an error, a part is enough.
    pub fn dialogue(&mut self, lines: &str) {
        let pairs: Vec<_> = lines.split("; ").map(|line| line.split_once(" -> ").expect("an arrow")).collect();
        self.send(&pairs.iter().map(|(asked, _)| *asked).collect::<Vec<_>>().join("\r\n"));
        for (asked, wanted) in pairs {
            let answer = self.answer();
            let is_text = wanted.starts_with(|first: char| !first.is_ascii_digit() && !":+$*[".contains(first));
            assert!(answer == wanted || is_text && answer.starts_with('-') && answer.contains(wanted), "{asked}: {answer}");
        }
    }

    pub fn ask(&mut self, line: &str) -> String {
        self.send(line);
        self.answer()
    }
}

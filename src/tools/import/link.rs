//! A connection to a server that speaks the protocol of Redis: batches of requests, and what it answers.

use super::show;
use ringkv_base::limits::ELEMENT_BYTES_MAX;
use ringkv_client::secure::TlsFiles;
use ringkv_io::host;
use ringkv_io::net::dial::{Dialled, IsOver, dial};
use ringkv_tls::pipe::{Pipe, Secured};
use ringkv_wire::reply::{self, Batch, Reply};
use std::io::{BufReader, ErrorKind, Read};
use std::time::Duration;

/// A server that says nothing for so long counts as gone.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// So much fits into the kernel's buffers and is sent before anything is read.
const AT_ONCE_BYTES: usize = 16 * 1024;

/// Where a server is, and who asks it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Server {
    /// A name or an address, IPv6 without brackets.
    pub host: String,
    pub port: u16,
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
    pub tls: Option<TlsFiles>,
}

impl Server {
    pub(crate) fn address(&self) -> String {
        if self.host.contains(':') { format!("[{}]:{}", self.host, self.port) } else { format!("{}:{}", self.host, self.port) }
    }
}

/// A connection that has logged in.
pub(crate) struct Link {
    pub reader: BufReader<Secured<Dialled>>,
    address: String,
    /// Strings above this are not taken in.
    pub bytes_max: usize,
}

impl Link {
    /// # Errors
    /// A sentence with the server's address.
    pub(crate) fn connect(server: &Server, is_over: IsOver) -> Result<Link, String> {
        let address = server.address();
        let dialled =
            dial(&server.host, server.port, PATIENCE, is_over).map_err(|error| format!("no server answers at {address}: {error}"))?;
        let pipe = server.tls.as_ref().map_or(Ok(Pipe::default()), |tls| tls.pipe(&address));
        let dialled = pipe.and_then(|pipe| Secured::new(dialled, pipe)).map_err(|why| format!("{address}: {why}"))?;
        let mut link = Link { reader: BufReader::with_capacity(AT_ONCE_BYTES, dialled), address, bytes_max: ELEMENT_BYTES_MAX };
        let Some(password) = &server.password else {
            // Whatever else a server refuses, the first real request tells.
            return match link.one(&[b"PING"])? {
                Reply::Error(why) if why.starts_with(b"NOAUTH") => Err(format!("{} asks for a password", link.address)),
                _ => Ok(link),
            };
        };
        let words = [Some(&b"AUTH"[..]), server.user.as_deref(), Some(password)];
        let words: Vec<&[u8]> = words.into_iter().flatten().collect();
        match link.one(&words)? {
            Reply::Error(why) if why.starts_with(b"WRONGPASS") || why == b"ERR invalid password" => {
                Err(format!("{} refuses this password, or this user", link.address))
            }
            Reply::Error(why) if find(&why, b"without any password configured") => {
                Err(format!("{} has no password; leave it out", link.address))
            }
            Reply::Error(why) => Err(link.refused(&why)),
            _ => Ok(link),
        }
    }

    /// Connects to the node that takes the keys. After ASKING its port for Redis Cluster takes keys of all slots. Other ports refuse that.
    pub(crate) fn connect_to_node(node: &Server, is_over: IsOver) -> Result<Link, String> {
        let mut link = Link::connect(node, is_over)?;
        link.one(&[b"ASKING"])?;
        Ok(link)
    }

    /// Carries out a batch; an answer for each request.
    ///
    /// # Errors
    /// The connection is lost.
    pub(crate) fn ask(&mut self, batch: &Batch) -> Result<Vec<Reply>, String> {
        self.exchange(batch).map_err(|error| self.lost(&error))
    }

    /// Sends a batch and does not wait for its answers. The server must keep them until `receive` is called, as a node does.
    pub(crate) fn send(&mut self, batch: &Batch) -> Result<(), String> {
        self.reader.get_mut().send(&batch.bytes).map_err(|error| self.lost(&error))
    }

    pub(crate) fn receive(&mut self, count: usize) -> Result<Vec<Reply>, String> {
        let replies: std::io::Result<Vec<Reply>> = (0..count).map(|_| reply::read(&mut self.reader, self.bytes_max)).collect();
        replies.map_err(|error| self.lost(&error))
    }

    pub(crate) fn close(&self) {
        self.reader.get_ref().close();
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    fn lost(&self, error: &std::io::Error) -> String {
        match error.kind() {
            ErrorKind::ConnectionAborted => "interrupted".to_owned(),
            ErrorKind::UnexpectedEof => format!("{} closed the connection", self.address),
            _ => format!("the connection to {} is lost: {error}", self.address),
        }
    }

    fn exchange(&mut self, batch: &Batch) -> std::io::Result<Vec<Reply>> {
        let (reader, bytes_max) = (&mut self.reader, self.bytes_max);
        if batch.bytes.len() <= AT_ONCE_BYTES {
            reader.get_mut().send(&batch.bytes)?;
            return (0..batch.count).map(|_| reply::read(reader, bytes_max)).collect();
        }
        let (sender, sealed) = (reader.get_ref().sender()?, reader.get_mut().pipe.sealed(&batch.bytes)?);
        host::scope(|scope| {
            let sending = scope.spawn(move || sender.send(&sealed));
            let replies: std::io::Result<Vec<Reply>> = (0..batch.count).map(|_| reply::read(reader, bytes_max)).collect();
            if replies.is_err() {
                reader.get_ref().close();
            }
            let sent = sending.join().unwrap_or_else(|_| Err(ErrorKind::Other.into()));
            replies.and_then(|replies| sent.map(|()| replies))
        })
    }

    /// One request; its answer may be an error.
    pub(crate) fn one(&mut self, words: &[&[u8]]) -> Result<Reply, String> {
        let mut batch = Batch::default();
        batch.add(words);
        Ok(self.ask(&batch)?.pop().unwrap_or(Reply::Null))
    }

    /// One request that must succeed.
    pub(crate) fn must(&mut self, words: &[&[u8]]) -> Result<Reply, String> {
        match self.one(words)? {
            Reply::Error(why) => Err(self.refused(&why)),
            reply => Ok(reply),
        }
    }

    pub(crate) fn refused(&self, why: &[u8]) -> String {
        format!("{} refuses: {}", self.address, show(why))
    }

    /// An error that says something about the server, not about a key, ends the import.
    pub(crate) fn check(&self, replies: &[Reply]) -> Result<(), String> {
        let fatal = replies.iter().find_map(|reply| match reply {
            Reply::Error(why) if !is_about_key(why) => Some(why),
            _ => None,
        });
        fatal.map_or(Ok(()), |why| Err(self.refused(why)))
    }

    /// Why a node did not take a key, if it did not.
    ///
    /// # Errors
    /// It takes none.
    pub(crate) fn refusal(&self, replies: &[Reply]) -> Result<Option<String>, String> {
        for reply in replies {
            let inner = match reply {
                Reply::Array(inner) => inner,
                _ => std::slice::from_ref(reply),
            };
            self.check(inner)?;
            if let Some(Reply::Error(why)) = inner.iter().find(|reply| matches!(reply, Reply::Error(_))) {
                return Ok(Some(format!("the node refuses it: {}", show(why))));
            }
        }
        Ok(None)
    }
}

/// The bytes as they come, for a replication stream.
impl Read for Link {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        self.reader.read(into)
    }
}

fn is_about_key(why: &[u8]) -> bool {
    [&b"ERR"[..], b"WRONGTYPE", b"EXECABORT", b"NOGROUP", b"BUSYGROUP", b"NOSCRIPT", b"INVALIDOBJ"].iter().any(|word| why.starts_with(word))
}

pub(crate) fn find(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

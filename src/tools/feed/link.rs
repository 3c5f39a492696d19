//! The command `FEED`, typed, over the native client. Each call can be repeated without harm, so it is, while a cluster elects a leader.

use crate::backup::{free_databases, is_transient, quorum_keys, say, with_all_nodes};
use ringkv_base::codec::Malformed;
use ringkv_client::{Answer, Client, ClientConfig, ClientError, Data, NamespaceOptions, PolicyInfo, Routing};
use ringkv_feed::anchor::Anchor;
use ringkv_feed::id::Id;
use ringkv_feed::page::Page;
use ringkv_feed::state::{Note, Order, Point, Status};
use ringkv_io::host;
use ringkv_wire::command::{Call, Command};
use std::fmt;
use std::time::Duration;

const FRAGMENT_BYTES: usize = 4 << 20;
/// A call is repeated for this long, which is longer than an election.
const PATIENCE: Duration = Duration::from_secs(15);
/// A node in another region is not down because its ping takes a round trip and a lost packet.
const FAILOVER_AFTER: Duration = Duration::from_millis(750);

/// Why a call has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The cluster does not answer, or is busy. A later call may succeed.
    Unavailable(String),
    /// An error reply, which begins with its code; or a sentence about another lasting error.
    Refused(String),
}

impl Failure {
    /// Whether it is the error reply with this code, such as `FEEDGAP`.
    pub(crate) fn is(&self, code: &str) -> bool {
        matches!(self, Failure::Refused(text) if text.split(' ').next() == Some(code))
    }

    /// Whether the cluster's status is not the one that the caller has seen.
    pub(crate) fn is_outdated(&self) -> bool {
        ["NOFEED", "FEEDGAP", "FEEDENDED", "FEEDHISTORY", "FEEDROLE", "FEEDPOSITION"].iter().any(|code| self.is(code))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Failure::Unavailable(text) | Failure::Refused(text)) = self;
        f.write_str(text)
    }
}

impl From<Failure> for String {
    fn from(failure: Failure) -> String {
        failure.to_string()
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        match error {
            _ if is_transient(&error) => Failure::Unavailable(say(error)),
            ClientError::Failed { message, .. } => Failure::Refused(message.replace(char::is_control, " ")),
            _ => Failure::Refused(say(error)),
        }
    }
}

impl From<Malformed> for Failure {
    fn from(Malformed(what): Malformed) -> Failure {
        Failure::Refused(format!("the node's reply to FEED cannot be read: {what}"))
    }
}

/// Creates the strict namespace of this name, with a client of the mirror.
pub(crate) type Create<'a> = &'a mut dyn FnMut(&mut Client, &str) -> Result<(), Failure>;

/// A `Create` with the default options.
pub(crate) fn create_strict(client: &mut Client, name: &str) -> Result<(), Failure> {
    let policy = PolicyInfo { namespace: name.to_owned(), policy: "strict".to_owned(), redis_database: None };
    match client.namespace_create_as(&policy, NamespaceOptions::default(), false) {
        Err(_) if client.policies()?.iter().any(|found| found.namespace == name && found.is_strict()) => Ok(()),
        Err(error) if !is_transient(&error) => {
            let advice = "if a quorum namespace has that name here, remove it, and run this command again";
            Err(Failure::Refused(format!("the strict namespace {name} cannot be created: {}; {advice}", say(error))))
        }
        created => Ok(created?),
    }
}

/// A client of one cluster. It connects again by itself, to any node.
pub(crate) struct Link {
    pub(crate) client: Client,
    config: ClientConfig,
    /// A database that does not stand for a namespace.
    database: u8,
}

impl Link {
    pub(crate) fn connect(config: &ClientConfig) -> Result<Link, Failure> {
        let routing = Routing::default().with_hedging(false).with_failover_after(FAILOVER_AFTER);
        let mut client = Client::connect_with(config.clone(), routing)?;
        let database = free_databases(&mut client).map_err(Failure::Unavailable)?.first().copied().unwrap_or(0);
        Ok(Link { client, config: config.clone(), database })
    }

    fn repeat<T>(&mut self, mut call: impl FnMut(&mut Link) -> Result<T, Failure>) -> Result<T, Failure> {
        let (began, mut attempt) = (host::mono(), 0);
        loop {
            match call(self) {
                Err(Failure::Unavailable(_)) if attempt == 0 || host::mono().since(began) < PATIENCE => attempt += 1,
                outcome => return outcome,
            }
            self.client.wait_before_try(attempt);
        }
    }

    fn call_once(&mut self, words: &[&[u8]]) -> Result<Data, Failure> {
        match self.client.command(Command::Call(Call { database: self.database.into(), words: words.to_vec().into() }))? {
            Answer::Called(called) => Ok(called.data()?),
            _ => Err(Malformed("no reply to a call").into()),
        }
    }

    /// Any Redis command that can be repeated.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Result<Data, Failure> {
        self.repeat(|link| link.call_once(words))
    }

    fn feed(&mut self, words: &[impl AsRef<str>]) -> Result<Vec<u8>, Failure> {
        let words: Vec<_> = std::iter::once("FEED").chain(words.iter().map(AsRef::as_ref)).map(str::as_bytes).collect();
        bytes_of(self.call(&words)?)
    }

    pub(crate) fn status(&mut self) -> Result<Status, Failure> {
        Ok(Status::decode(&self.feed(&["STATE"])?)?)
    }

    /// The lines `name:value` of `FEED STATUS`.
    pub(crate) fn status_text(&mut self) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(&self.feed(&["STATUS"])?).into_owned())
    }

    /// Returns once the order is settled.
    pub(crate) fn order(&mut self, order: Order) -> Result<Status, Failure> {
        let reply = self.feed(&order.words())?;
        if matches!(order, Order::On { .. } | Order::Off) { self.status() } else { Ok(Status::decode(&reply)?) }
    }

    /// The next page, with its long row. It is empty if nothing comes within `wait`, which is at most 2 s.
    pub(crate) fn read(&mut self, (after, anchor): (Point, Anchor), wait: Duration) -> Result<Page, Failure> {
        let [history, id, wait_ms] = [format!("{:016x}", after.history), after.id.to_string(), wait.as_millis().to_string()];
        let mut page = Page::decode(&self.feed(&["READ", &history, &id, &wait_ms, &u32::MAX.to_string(), &anchor.to_string()])?)?;
        if page.after != after.id || after.history != 0 && page.history != after.history {
            return Err(Malformed("another page").into());
        }
        if let Some(long) = page.long {
            let (history, mut row) = (format!("{:016x}", page.history), Vec::new());
            while (row.len() as u64) < long.len {
                let piece = self.feed(&["PIECE", &history, &long.stamp.to_string(), &long.host.to_string(), &row.len().to_string()])?;
                if piece.is_empty() {
                    break;
                }
                row.extend(piece);
            }
            page.add_long(&row)?;
        }
        Ok(page)
    }

    /// Replays a page at the mirror with this successor, and returns its position. Changes that the mirror has already are skipped.
    pub(crate) fn apply(&mut self, successor: u64, page: &Page, create: Create<'_>) -> Result<Id, Failure> {
        let (mut after, mut bytes, mut created) = (page.after, page.encode(), String::new());
        loop {
            let sent = self.repeat(|link| match link.send(successor, &bytes) {
                // The catalog takes a moment to reach all nodes.
                Err(Failure::Refused(text)) if text == created => Err(Failure::Unavailable(text)),
                sent => sent,
            });
            let position = match sent {
                Ok(position) if position > after || position >= page.end => position,
                Ok(_) => return Err(Malformed("a position that does not advance").into()),
                Err(failure) if failure.is("NONAMESPACE") => {
                    created = failure.to_string();
                    self.repeat(|link| create(&mut link.client, created.split_once(' ').unwrap_or_default().1))?;
                    continue;
                }
                // A reply was lost, or another process has come first. Unlike the status, this reply names a position that has run.
                Err(failure) if failure.is("FEEDPOSITION") => {
                    let position = failure.to_string().rsplit(' ').next().and_then(|id| Id::parse(id.as_bytes()));
                    position.filter(|position| *position > after).ok_or(failure)?
                }
                Err(failure) => return Err(failure),
            };
            if position >= page.end {
                return Ok(position);
            }
            (after, bytes) = (position, Page { after: position, ..page.clone() }.encode());
        }
    }

    fn send(&mut self, successor: u64, page: &[u8]) -> Result<Id, Failure> {
        let (successor, total, mut reply) = (format!("{successor:016x}"), page.len().to_string(), Data::Null);
        for (index, fragment) in page.chunks(FRAGMENT_BYTES).enumerate() {
            let offset = (index * FRAGMENT_BYTES).to_string();
            reply = self.call_once(&[b"FEED", b"APPLY", successor.as_bytes(), total.as_bytes(), offset.as_bytes(), fragment])?;
        }
        Ok(Id::parse(&bytes_of(reply)?).ok_or(Malformed("no position"))?)
    }

    /// Tells the cluster about an archiver or a follower. It is not repeated, since the next report comes soon.
    pub(crate) fn report(&mut self, kind: &str, name: &str, fields: &[(&str, u64)]) -> Result<(), Failure> {
        let fields: Vec<String> = fields.iter().flat_map(|(field, number)| [(*field).to_owned(), number.to_string()]).collect();
        let words = ["FEED", "REPORT", kind, name].into_iter().chain(fields.iter().map(String::as_str));
        self.call_once(&words.map(str::as_bytes).collect::<Vec<_>>()).map(drop)
    }

    /// Removes a report. Returns whether there was one.
    pub(crate) fn forget(&mut self, kind: &str, name: &str) -> Result<bool, Failure> {
        match self.feed(&["FORGET", kind, name]) {
            Err(Failure::Refused(why)) if why.starts_with("ERR nothing has reported") => Ok(false),
            reply => reply.map(|_| true),
        }
    }

    pub(crate) fn note(&mut self, note: Note) -> Result<Vec<u8>, Failure> {
        Ok(self.feed(&["NOTE", note.name()])?.into_iter().skip(1).collect())
    }

    pub(crate) fn set_note(&mut self, note: Note, bytes: &[u8]) -> Result<(), Failure> {
        self.call(&[b"FEED", b"SETNOTE", note.name().as_bytes(), bytes]).map(drop)
    }

    /// A sentence that names the quorum namespaces that may have keys, if there are any.
    pub(crate) fn left_out(&self) -> Option<String> {
        let names = match quorum_keys(&with_all_nodes(&self.config, &self.client), 1) {
            Ok(found) => Vec::from_iter(found.into_iter().map(|(name, _)| name)),
            Err(why) => return Some(format!("the feed leaves out quorum namespaces, which cannot be listed: {why}")),
        };
        (!names.is_empty()).then(|| format!("the feed leaves out these quorum namespaces: {}", names.join(", ")))
    }
}

fn bytes_of(reply: Data) -> Result<Vec<u8>, Failure> {
    if let Data::Bytes(bytes) = reply { Ok(bytes) } else { Err(Malformed("no string").into()) }
}

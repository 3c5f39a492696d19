//! Decides whether a server can be trusted as a source. Each way to import a server asks before, while and after it reads.
//!
//! A server that is loading has a part of its keys, and a replica without its master has old ones. A replica needs up to a minute to notice
//! that its master is silent, so its own word is not enough: see `State::goal`.

use super::facts;
use super::link::{Link, Server};
use super::masters::{self, Slots};
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_base::time::Mono;
use ringkv_io::net::dial::IsOver;
use ringkv_io::{IpAddr, host};
use ringkv_wire::reply::{Batch, Reply};
use std::rc::Rc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

/// How long a server other than the source may take to answer.
const OTHER_PATIENCE: Duration = Duration::from_secs(3);
/// How long a replica may receive nothing. By default its master sends a PING every ten seconds.
const SILENCE_MAX: Duration = Duration::from_secs(15);
const ASK_EVERY: Duration = Duration::from_millis(50);
/// The longest chain of replicas that is followed to its master.
const CHAIN_MAX: usize = 4;

/// What a server says about itself at one moment.
#[derive(Clone, Debug)]
pub(super) struct State {
    address: String,
    /// The sections `server`, `persistence` and `replication` of INFO, as far as the user may read them.
    pub info: String,
    /// The answer to CLUSTER NODES, if it was asked for.
    pub nodes: String,
}

impl State {
    pub(super) fn ask(link: &mut Link, is_of_cluster: bool) -> Result<State, String> {
        let bytes_max = std::mem::replace(&mut link.bytes_max, VALUE_BYTES_MAX);
        let (mut batch, mut info) = (Batch::default(), String::new());
        ["server", "persistence", "replication"].iter().for_each(|section| batch.add(&[b"INFO", section.as_bytes()]));
        for reply in link.ask(&batch)? {
            match reply {
                Reply::Bulk(text) => info += &String::from_utf8_lossy(&text),
                Reply::Error(why) if !why.starts_with(b"NOPERM") && !why.starts_with(b"ERR") => return Err(link.refused(&why)),
                _ => {}
            }
        }
        // Every user may run HELLO.
        if facts::field(&info, "role").is_none()
            && matches!(link.one(&[b"HELLO", b"2"])?, Reply::Array(words) if words.contains(&Reply::Bulk(b"replica".into())))
        {
            info += "\nrole:slave";
        }
        let nodes = match is_of_cluster.then(|| link.must(&[b"CLUSTER", b"NODES"])).transpose()? {
            Some(Reply::Bulk(text)) => String::from_utf8_lossy(&text).into_owned(),
            _ => String::new(),
        };
        link.bytes_max = bytes_max;
        Ok(State { address: link.address().to_owned(), info, nodes })
    }

    /// The same for a server that may be out of reach. It waits only briefly.
    pub(super) fn ask_other(server: &Server, is_of_cluster: bool) -> Option<State> {
        let ((sender, answer), server, began) = (sync_channel(1), server.clone(), host::mono());
        let ask = move || {
            let link = Link::connect(&server, Rc::new(move || host::mono().since(began) > OTHER_PATIENCE));
            _ = sender.send(link.and_then(|mut link| State::ask(&mut link, is_of_cluster)));
        };
        host::spawn_thread("import-ask", ask).ok()?;
        answer.recv_timeout(OTHER_PATIENCE).ok()?.ok()
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        facts::field(&self.info, name)
    }

    pub(super) fn offset(&self) -> Option<u64> {
        self.field("master_repl_offset")?.parse().ok()
    }

    pub(super) fn is_replica(&self) -> bool {
        matches!(self.field("role"), Some("slave" | "replica"))
    }

    /// Fails if the server's keys cannot be trusted. `slots`: it must be the master of exactly these.
    pub(super) fn check(&self, slots: Option<&Slots>) -> Result<(), String> {
        let says = |names: [&str; 2], value| names.iter().any(|name| self.field(name) == Some(value));
        let why = match self.field("master_link_status") {
            _ if says(["redis_mode", "server_mode"], "sentinel") => "is a Sentinel; name the master that it watches",
            _ if says(["loading", "async_loading"], "1") => "is loading its data",
            None if self.is_replica() => "is a replica, and its user may not run INFO to see whether it has its master",
            Some(status) if status != "up" => "is a replica that has lost its master, so its data may be old",
            _ if slots.map(|slots| masters::serves(&self.nodes, slots)).transpose()? == Some(false) => "is no longer a master",
            _ => return Ok(()),
        };
        Err(format!("{} {why}", self.address))
    }

    /// Fails if the server may have replaced its data since `earlier`, which came over the same connection.
    pub(super) fn check_same_history(&self, earlier: &State) -> Result<(), String> {
        // A master also takes a new id when its first replica connects.
        if (self.is_replica() || earlier.is_replica()) && self.field("master_replid") != earlier.field("master_replid") {
            return Err(format!("{} has changed its master meanwhile", self.address));
        }
        Ok(())
    }

    /// The offset at which `server` has all writes so far. For a replica that is its master's offset. If the master cannot be asked, the
    /// replica must at least hear from it again.
    pub(super) fn goal(&self, server: &Server) -> Goal {
        let had = self.offset().unwrap_or(0);
        let offset = self.offset_of_master(server, CHAIN_MAX).unwrap_or(had.saturating_add(u64::from(self.is_replica())));
        Goal { offset, had, since: host::mono(), address: self.address.clone() }
    }

    fn offset_of_master(&self, server: &Server, steps: usize) -> Option<u64> {
        if !self.is_replica() {
            return self.offset();
        }
        let (host, port) = (self.field("master_host")?, self.field("master_port")?.parse().ok()?);
        let is_beside = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let master = Server { host: if is_beside { server.host.clone() } else { host.to_owned() }, port, ..server.clone() };
        let state = State::ask_other(&master, false).filter(|state| state.field("master_replid") == self.field("master_replid"))?;
        state.offset_of_master(&master, steps.checked_sub(1)?)
    }

    /// Waits until the server has all writes that its master has now. Fails if it cannot be trusted.
    pub(super) fn await_current(link: &mut Link, server: &Server, slots: Option<&Slots>, is_over: &IsOver) -> Result<State, String> {
        let mut goal = None;
        while !is_over() {
            let state = State::ask(link, slots.is_some())?;
            state.check(slots)?;
            if goal.get_or_insert_with(|| state.goal(server)).is_reached(state.offset().unwrap_or(0))? {
                return Ok(state);
            }
            host::sleep(ASK_EVERY);
        }
        Err("interrupted".to_owned())
    }
}

/// An offset that the source has to reach.
pub(super) struct Goal {
    offset: u64,
    /// The source's last offset, and when it was first seen.
    had: u64,
    since: Mono,
    address: String,
}

impl Goal {
    /// # Errors
    /// The source has stood still for too long.
    pub(super) fn is_reached(&mut self, offset: u64) -> Result<bool, String> {
        if std::mem::replace(&mut self.had, offset) != offset {
            self.since = host::mono();
        }
        if offset < self.offset && host::mono().since(self.since) > SILENCE_MAX {
            return Err(format!("{} is a replica that hears nothing from its master, so its data may be old", self.address));
        }
        Ok(offset >= self.offset)
    }
}

//! Writes the native requests that change namespaces, links or members into the audit log, once they are answered.

use super::operations::{Catalog, CatalogRow};
use super::shard::Shard;
use ringkv_acl::UserId;
use ringkv_base::limits::FRAME_BYTES_MAX;
use ringkv_cluster::topology::words::{self, CareWord, Words};
use ringkv_io::SocketAddr;
use ringkv_regions::ties::Change;
use ringkv_regions::wire::Wire;
use ringkv_regions::words::Ask;
use ringkv_runtime::grant::shown;
use ringkv_runtime::ticket::{Collector, Origin, Ticket};
use ringkv_wire::command::{Command, ErrorCode, Reply};
use ringkv_wire::frame::FrameReader;
use ringkv_wire::native::decode_reply;
use std::rc::Rc;

/// The most regions that an entry shows.
const REGIONS_SHOWN: usize = 16;

/// Passes an answer on to its client.
struct Audited {
    shard: Rc<Shard>,
    ticket: Ticket,
    login: (UserId, SocketAddr),
    what: String,
}

impl Collector for Audited {
    fn room(&self, _: usize) -> usize {
        usize::MAX
    }

    fn take(&self, _: usize, frames: &[u8], last: bool) {
        if last {
            let mut reader = FrameReader::new(FRAME_BYTES_MAX);
            let outcome = match reader.feed(frames).next().and_then(Result::ok).map(|frame| decode_reply(frame.kind, frame.body)) {
                Some(Ok(Reply::Error(error))) => format!(" (answered with the error {:?})", error.code),
                _ => String::new(),
            };
            self.shard.common.grant(self.login.0).audit(self.login.1, format!("{}{outcome}", self.what));
        }
        self.shard.common.answer_frame(&self.ticket, frames, last);
    }

    fn needs_room(&self, _: usize, _: usize) {
        self.shard.common.fail(&self.ticket, ErrorCode::TooLarge, "the answer is too large");
    }
}

/// A ticket in the place of a client's, if its request is a change.
pub(super) fn ticket_for(shard: &Rc<Shard>, ticket: &Ticket, command: &Command<'_>) -> Option<Ticket> {
    let Origin::Connection(conn) = &ticket.origin else { return None };
    let audited = Audited { what: change_of(command)?, login: conn.login.get()?, shard: shard.clone(), ticket: ticket.clone() };
    Some(Ticket { origin: Origin::Part(Rc::new(audited)), id: ticket.id })
}

pub(super) fn change_of(command: &Command<'_>) -> Option<String> {
    let name_of = |name: &str| shown(name.as_bytes());
    Some(match command {
        Command::NamespaceCreate { name, default_ttl_ms, durability } => {
            format!("namespace create {} ttl_ms={default_ttl_ms} durability={durability}", name_of(name))
        }
        Command::NamespaceMake(spec) => {
            let (ttl_ms, durability, replicas) = (spec.default_ttl_ms, spec.durability, spec.replicas);
            format!(
                "namespace create {} ttl_ms={ttl_ms} durability={durability} levels={} replicas={replicas}",
                name_of(spec.name),
                spec.levels
            )
        }
        Command::NamespaceAlter { name, default_ttl_ms, durability } => {
            format!("namespace alter {}{}{}", name_of(name), setting("ttl_ms", *default_ttl_ms), setting("durability", *durability))
        }
        Command::NamespaceChange(change) => {
            let levels = Some(change.levels).filter(|levels| *levels != Default::default());
            let compression = change.compression.map(|compression| format!("{compression:?}").to_lowercase());
            let settings = [setting("ttl_ms", change.default_ttl_ms), setting("durability", change.durability), setting("levels", levels)];
            format!("namespace alter {}{}{}", name_of(change.name), settings.concat(), setting("compression", compression))
        }
        Command::Cluster { words: text } => match words::parse(text).ok()? {
            Words::Change(_) | Words::Lost { is_plan: false, .. } | Words::Care { word: CareWord::AcceptLoss, .. } => {
                format!("cluster {text}")
            }
            _ => return None,
        },
        Command::Catalog { words } => change_of_catalog(words)?,
        _ => return None,
    })
}

fn setting(name: &str, value: Option<impl std::fmt::Display>) -> String {
    value.map(|value| format!(" {name}={value}")).unwrap_or_default()
}

fn change_of_catalog(words: &[&[u8]]) -> Option<String> {
    let named = |verb: &str, names: &[&str]| {
        let given = names.iter().zip(&words[2..]).filter(|(_, value)| !value.is_empty());
        let settings = String::from_iter(given.map(|(name, value)| setting(name, Some(shown(value)))));
        Some(format!("namespace {verb} {}{settings}", shown(words[1])))
    };
    match CatalogRow::of(words)?.operation {
        Catalog::Create => named("create", &["policy", "database", "ttl_ms", "durability", "compression", "levels", "replicas"]),
        Catalog::Database if words[2].is_empty() => Some(format!("namespace alter {} database=none", shown(words[1]))),
        Catalog::Database => named("alter", &["database"]),
        Catalog::MaxSize => named("alter", &["max_size"]),
        Catalog::Remove => named("remove", &[]),
        Catalog::Empty => named("empty", &[]),
        Catalog::ChoosePort => Some(format!("choose what the Redis Cluster port shows: {}", shown(words[1]))),
        // The log leaves its text out.
        Catalog::Function => Some(format!("{} the merge function {}", if words.len() == 3 { "store" } else { "remove" }, shown(words[1]))),
        Catalog::Cells if Ask::is_change(words[2]) => match Ask::decode(&words[2..].concat()).ok()? {
            Ask::Change { name, change } => Some(format!("namespace {}: {}", shown(name.as_bytes()), change_of_links(&change))),
            _ => None,
        },
        Catalog::Routing | Catalog::Policies | Catalog::TtlCoversAll | Catalog::Port | Catalog::Functions => None,
        Catalog::MaxSizes | Catalog::Snapshots | Catalog::Compare | Catalog::Cells | Catalog::Drill => None,
    }
}

fn change_of_links(change: &Change) -> String {
    match change {
        Change::Link { others, .. } | Change::Join { others, .. } => {
            let names = Vec::from_iter(others.iter().take(REGIONS_SHOWN).map(|other| shown(other.name.as_bytes()))).join(", ");
            format!("{} {names}", if matches!(change, Change::Link { .. }) { "link to" } else { "make anew, and link to" })
        }
        Change::Drop { id } => format!("unlink the region, archive or consumer {id:016x}"),
        Change::DropSilent => "unlink silent archives and consumers".to_owned(),
        Change::Enrol { kind, name, .. } => format!("link or renew the {} {}", format!("{kind:?}").to_lowercase(), shown(name.as_bytes())),
        Change::Load { .. } => "make anew for a restore".to_owned(),
    }
}

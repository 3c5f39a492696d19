//! A client at the replica port sees a replica of Redis Cluster: it has a master, and sends writes there.

use super::dispatch::Dispatcher;
use crate::jobs::Job;
use crate::routing::slot_map::NO_MAP;
use ringkv_base::record::slot_of;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_keyspace::messages::forwarded::Replies;
use ringkv_peers::announce::Contact;
use ringkv_peers::masters::Masters;
use ringkv_script::{NO_WRITE_FLAG, NO_WRITES};
use ringkv_wire::reply::reply_len;
use ringkv_wire::resp::{Args, OwnedArgs};

const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

/// The master that this port names. Its address is empty while the node knows no masters.
#[derive(Default)]
struct MasterLink {
    host: String,
    port: u16,
    is_up: bool,
}

fn is_writing_script(row: &CommandSpec) -> bool {
    matches!(row.how, How::Eval) && !row.has_flag(Flag::ReadOnly)
}

/// Gives the scripts among `rows` the error of a replica for a refused write. `rows` is one command or one transaction.
pub(super) fn reword_refusals(rows: &[&CommandSpec], replies: &mut Replies) {
    let (mut rest, mut bytes) = (&replies.bytes[..], Vec::new());
    for (at, row) in rows.iter().enumerate() {
        // The header of EXEC's array takes the place of MULTI's reply.
        let len = if at == 0 && rows.len() > 1 { rest.iter().position(|byte| *byte == b'\n').map(|end| end + 1) } else { reply_len(rest) };
        let Some(reply) = len.and_then(|len| rest.split_off(..len)) else { break };
        let detail = [NO_WRITES, NO_WRITE_FLAG].iter().find_map(|text| reply.strip_prefix(b"-")?.strip_prefix(text.as_bytes()));
        match detail.filter(|_| is_writing_script(row)) {
            Some(detail) => bytes.extend([b"-", READ_ONLY.as_bytes(), detail].concat()),
            None => bytes.extend_from_slice(reply),
        }
    }
    bytes.extend_from_slice(rest);
    if let Some(end) = replies.ends.last_mut() {
        *end = bytes.len();
    }
    replies.bytes = bytes;
}

impl Dispatcher {
    fn is_read_only_replica(&self) -> bool {
        self.access.is_at_replica_port && self.redis.settings.text_of("replica-read-only") == "yes"
    }

    /// A script without keys gets no `MOVED`, and runs at a leader. This gives it its read-only form, which every release knows. Returns
    /// the job's former rows if it has changed any.
    pub(super) fn make_scripts_read_only(&self, job: &mut Job) -> Option<Vec<&'static CommandSpec>> {
        (self.is_read_only_replica() && job.commands.rows.iter().any(|row| is_writing_script(row))).then_some(())?;
        let mut commands = job.commands.emptied();
        for (at, row) in job.commands.rows.iter().enumerate() {
            let args = job.commands.program.step(at).args;
            if is_writing_script(row) {
                let name = format!("{}_ro", row.name);
                let words: OwnedArgs = [name.as_bytes()].into_iter().chain(args.iter().skip(1)).collect();
                commands.push(row_of(words.args()).expect("each script command has a read-only form"), words.args(), job.caller.user);
            } else {
                commands.push(row, args, job.caller.user);
            }
        }
        Some(std::mem::replace(&mut job.commands, commands).rows)
    }

    async fn masters(&self) -> Option<Masters> {
        let database = self.client.about.borrow().database;
        Masters::of(self.redis.first_watcher()?, database).await
    }

    async fn master_link(&self) -> MasterLink {
        let Some((masters, first)) = self.masters().await.zip(self.redis.first_watcher()) else { return MasterLink::default() };
        let master = masters.master_of_replica(self.redis.me());
        let is_up = masters.groups_of(master).into_iter().all(|group| first.of(group).leader().is_some());
        masters.contacts.nodes.get(&master).map(|it| MasterLink { host: it.host.clone(), port: it.port, is_up }).unwrap_or_default()
    }

    /// The error for a command that only a master runs: a write, or a read without READONLY.
    pub(super) async fn refusal_as_replica(&self, row: &CommandSpec, args: Args<'_>) -> Option<String> {
        if row.has_flag(Flag::ReadOnly) && self.client.about.borrow().reads_anywhere {
            return None;
        }
        let mut first = None;
        row.for_each_key(args, |key| _ = first.get_or_insert(key));
        let Some(slot) = first.map(slot_of) else {
            return (row.is_write && self.is_read_only_replica()).then(|| READ_ONLY.to_owned());
        };
        let Some(masters) = self.masters().await else { return Some(NO_MAP.to_owned()) };
        let Contact { host, port, .. } = &masters.contacts.nodes[&masters.of_slot(slot)];
        Some(format!("MOVED {slot} {host}:{port}"))
    }

    /// ROLE.
    pub(super) async fn role_as_replica(&mut self) {
        let MasterLink { host, port, is_up } = self.master_link().await;
        crate::server::role_of_replica((&host, port), if is_up { "connected" } else { "connect" }, &mut self.answer());
    }

    /// Turns a master's INFO into that of a replica.
    pub(super) async fn info_as_replica(&self, text: &str) -> String {
        let found = ["master", "slave"].iter().find_map(|role| text.split_once(&format!("role:{role}\r\nconnected_slaves:")));
        let Some((before, rest)) = found else { return text.to_owned() };
        let MasterLink { host, port, is_up } = self.master_link().await;
        let (status, after) = (if is_up { "up" } else { "down" }, rest.trim_start_matches(|sign: char| sign.is_ascii_digit()));
        format!(
            "{before}role:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\nmaster_link_status:{status}\r\nmaster_sync_in_progress:0\r\n\
             slave_repl_offset:0\r\nslave_read_only:1\r\nconnected_slaves:0{after}"
        )
    }
}

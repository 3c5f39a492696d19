//! Requests about several keys, or all keys, of a namespace with a conflict policy. Each key is asked by itself, so they are not atomic.
//! The same goes for a native multi-get or multi-put over several slots of a strict namespace.

use super::own::OwnRequest;
use super::shard::Shard;
use ringkv_acl::UserId;
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_base::record::{Token, Version, vnode_of};
use ringkv_command::keys::glob::{self, fits};
use ringkv_command::keys::scan::{self, ScanOptions};
use ringkv_conflict::edit::EditError;
use ringkv_io::Class;
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::answers::TOO_MANY_WAIT;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::call::{Item, encode_called, items};
use ringkv_wire::command::{Command, Condition, ErrorCode, Put, PutItem, Reply, Request, Scan, VersionedValue, WriteOptions};
use ringkv_wire::native::{Form, decode_request, encode_reply, encode_values};
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::rc::Rc;

/// Keys that are asked at a time.
const AT_ONCE: usize = 32;
/// Pages of vnodes that one SCAN looks at.
const SCAN_PAGES_MAX: usize = 256;

/// Whether a command is one of these. The others of such a namespace have one key.
pub(crate) fn has_several_keys(command: &Command<'_>) -> bool {
    let Command::NamespaceCall { words } = command else { return matches!(command, Command::MultiGet { .. } | Command::MultiPut(_)) };
    let is = |names: &[&str]| names.iter().any(|name| words[0].eq_ignore_ascii_case(name.as_bytes()));
    words.len() == 1 || is(&["mget", "mset", "scan", "keys", "flushdb"]) || words.len() > 2 && is(&["del", "unlink", "exists"])
}

/// Carries one out in a task.
pub(crate) fn serve(shard: &Rc<Shard>, ticket: Ticket, form: Form, body: &[u8]) {
    if !shard.common.admit.begin() {
        return shard.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
    }
    // A connection has few of these under way, since each answer may be large.
    let (kept, shard, body) = (shard.common.keep(&ticket, body.len() + VALUE_BYTES_MAX / 16), shard.clone(), body.to_vec());
    drop(shard.common.io.clone().spawn(Class::Foreground, async move {
        let (_kept, request) = (kept, decode_request(form, &body).expect("decoded once before"));
        match (Several { shard: &shard, request: &request, user: ticket.user() }).frames(ticket.id).await {
            Ok(frames) => shard.common.answer_frame(&ticket, frames, true),
            Err(failure) => shard.common.answer(&ticket, &failure.reply()),
        }
        shard.common.admit.end();
    }));
}

fn check_size(bytes: usize) -> Result<(), Failure> {
    if bytes > VALUE_BYTES_MAX { Err(Failure::new(ErrorCode::TooLarge, "the answer is over 16 MiB: ask for fewer keys")) } else { Ok(()) }
}

struct Several<'a> {
    shard: &'a Rc<Shard>,
    request: &'a Request<'a>,
    user: UserId,
}

impl Several<'_> {
    fn ask(&self, command: Command<'_>) -> Rc<OwnRequest> {
        OwnRequest::begin_for(self.shard, self.user, &Request { command, ..*self.request })
    }

    fn call(&self, name: &[u8], key: &[u8]) -> Rc<OwnRequest> {
        self.ask(Command::NamespaceCall { words: vec![name, key].into() })
    }

    async fn frames(&self, id: u64) -> Result<Vec<u8>, Failure> {
        let mut frames = Vec::new();
        match &self.request.command {
            Command::MultiGet { keys } => {
                let values = self.values(keys).await?;
                let found = values.iter().map(|found| found.as_ref().map(|(version, value)| VersionedValue { version: *version, value }));
                encode_values(&mut frames, id, &found.collect::<Vec<_>>());
            }
            Command::MultiPut(put) => encode_reply(&mut frames, id, &Reply::Done { version: self.put(&put.items).await? }),
            Command::NamespaceCall { words } => {
                let (args, mut out): (OwnedArgs, _) = (words.iter().copied().collect(), Vec::new());
                self.answer(args.args(), &words[1..], &mut Answer { out: &mut out, is_resp3: true }).await?;
                encode_called(&mut frames, id, &items(&out).map_err(|error| error.what)?);
            }
            _ => unreachable!("only these have several keys"),
        }
        Ok(frames)
    }

    /// Keys of other types are absent here, as in Redis.
    async fn values(&self, keys: &[&[u8]]) -> Result<Vec<Option<(Version, Vec<u8>)>>, Failure> {
        let (mut values, mut bytes) = (Vec::new(), 0);
        for some in keys.chunks(AT_ONCE) {
            for asked in some.iter().map(|key| self.ask(Command::Get { key })).collect::<Vec<_>>() {
                let mut found = None;
                let read = asked
                    .replies(|reply| found = if let Reply::Value(got) = reply { Some((got.version, got.value.to_vec())) } else { None });
                read.await.or_else(|failure| if failure.message.starts_with("WRONGTYPE") { Ok(()) } else { Err(failure) })?;
                bytes += found.as_ref().map_or(0, |(_, value)| value.len());
                values.push(found);
            }
            check_size(bytes)?;
        }
        Ok(values)
    }

    async fn put(&self, items: &[PutItem<'_>]) -> Result<Version, Failure> {
        let (mut newest, condition, write) = (Version::ZERO, Condition::Always, WriteOptions::default());
        for some in items.chunks(AT_ONCE) {
            let puts =
                some.iter().map(|&PutItem { key, value, ttl_ms }| self.ask(Command::Put(Put { key, value, ttl_ms, condition, write })));
            for asked in puts.collect::<Vec<_>>() {
                let done = asked.replies(|reply| newest = if let Reply::Done { version } = reply { newest.max(version) } else { newest });
                done.await.map_err(|failure| if items.len() == 1 { failure } else { in_part(&failure) })?;
            }
        }
        Ok(newest)
    }

    /// The sum of what a command answers for each key.
    async fn sum(&self, name: &[u8], keys: &[impl AsRef<[u8]>]) -> Result<i64, Failure> {
        let mut sum = 0;
        for some in keys.chunks(AT_ONCE) {
            for asked in some.iter().map(|key| self.call(name, key.as_ref())).collect::<Vec<_>>() {
                sum += asked.number().await.map_err(|failure| if name == b"del" { in_part(&failure) } else { failure })?;
            }
        }
        Ok(sum)
    }

    /// Some keys from a token on, at the read level; and the token to go on at.
    async fn page(&self, from: Token) -> Result<(Vec<Vec<u8>>, Option<Token>), Failure> {
        let (vnode, mut keys) = (vnode_of(from, self.shard.common.node.vnodes), Vec::new());
        let mut next = (vnode + 1 < self.shard.common.node.vnodes).then(|| self.shard.common.first_token(vnode + 1));
        let asked = self.ask(Command::Scan(Scan { vnode, cursor: &from.to_be_bytes(), limit: 0, with_values: false }));
        let read = asked.replies(|reply| {
            if let Reply::Page(page) = reply {
                keys.extend(page.entries.iter().map(|entry| entry.key.to_vec()));
                next = page.cursor.try_into().ok().map(Token::from_be_bytes).or(next);
            }
        });
        read.await.map(|()| (keys, next))
    }

    async fn answer(&self, args: Args<'_>, keys: &[&[u8]], out: &mut Answer<'_>) -> Result<(), Failure> {
        match (&args[0].to_ascii_lowercase()[..], keys.len()) {
            (b"del" | b"unlink", 1..) => out.int(self.sum(b"del", keys).await?),
            (b"exists", 1..) => out.int(self.sum(b"exists", keys).await?),
            (b"mget", 1..) => {
                out.array(keys.len());
                self.values(keys).await?.iter().for_each(|found| out.bulk_or_null(found.as_ref().map(|(_, value)| &value[..])));
            }
            (b"mset", count @ 2..) if count % 2 == 0 => {
                self.put(&Vec::from_iter(keys.chunks(2).map(|pair| PutItem { key: pair[0], value: pair[1], ttl_ms: 0 }))).await?;
                out.ok();
            }
            (b"scan", 1..) => self.scan(&ScanOptions::parse(args, 1).map_err(EditError::from)?, out).await?,
            (b"flushdb", 1) if !args.is(1, "sync") && !args.is(1, "async") => return Err("ERR syntax error".into()),
            (b"keys", 1) | (b"dbsize", 0) | (b"flushdb", 0 | 1) => self.walk(args, out).await?,
            (name @ (b"keys" | b"flushdb" | b"mget" | b"mset" | b"scan" | b"dbsize"), _) => {
                return Err(ringkv_conflict::commands::wrong_number(name).into());
            }
            _ => {
                let table = self.shard.common.namespaces();
                let policy = table.get(self.request.namespace).map(|row| row.policy.clone()).unwrap_or_default();
                return Err(ringkv_conflict::commands::find(&policy, args).err().map_or("ERR a key is missing".into(), Failure::from));
            }
        }
        Ok(())
    }

    /// KEYS, DBSIZE and FLUSHDB.
    async fn walk(&self, args: Args<'_>, out: &mut Answer<'_>) -> Result<(), Failure> {
        if args.is(0, "keys") {
            glob::check(&args[1])?;
        }
        let (mut from, mut count) = (Some(0), 0);
        while let Some(token) = from {
            let (mut keys, next) = self.page(token).await?;
            if args.is(0, "keys") {
                keys.retain(|key| fits(&args[1], key));
                keys.iter().for_each(|key| out.bulk(key));
                check_size(out.out.len())?;
            } else if args.is(0, "flushdb") {
                self.sum(b"del", &keys).await?;
            }
            (from, count) = (next, count + keys.len());
        }
        match () {
            () if args.is(0, "keys") => out.array_from(0, count),
            () if args.is(0, "dbsize") => out.count(count),
            () => out.ok(),
        }
        Ok(())
    }

    async fn scan(&self, options: &ScanOptions, out: &mut Answer<'_>) -> Result<(), Failure> {
        let mut page = Answer { out: &mut Vec::new(), is_resp3: true };
        let (mut from, mut seen, mut found) = (Some(options.cursor), 0, 0);
        for _ in 0..SCAN_PAGES_MAX {
            let Some(token) = from.filter(|_| seen < options.count) else { break };
            let (keys, next) = self.page(token).await?;
            for key in keys.iter().filter(|key| options.wants(key)) {
                let mut is_wanted = true;
                if let Some(wanted) = &options.of_type {
                    self.call(b"type", key).items(|item| is_wanted = item == Item::Bytes(wanted)).await?;
                }
                if is_wanted {
                    page.bulk(key);
                    found += 1;
                }
            }
            (from, seen) = (next, seen + keys.len() as u64);
        }
        scan::answer(out, from.unwrap_or(0), found, page.out);
        Ok(())
    }
}

/// One key has failed, and others may have been written.
fn in_part(failure: &Failure) -> Failure {
    Failure::new(ErrorCode::Unknown, format!("some keys may have been changed, and one was not: {}", failure.message))
}

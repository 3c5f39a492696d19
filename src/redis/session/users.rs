//! The command ACL. A change is answered when it is on disk, in a cluster at most nodes.

use super::access::Access;
use super::output::End;
use super::responder::Responder;
use crate::Redis;
use crate::client::rights::{end_forbidden, may_stay};
use crate::server::cut;
use ring::rand::SecureRandom;
use ringkv_acl::commands::{self, CATEGORIES};
use ringkv_acl::files::file_hash;
use ringkv_acl::selector::Selector;
use ringkv_acl::table::UserTable;
use ringkv_acl::user::{User, hash_of};
use ringkv_base::limits::{TENANTS_VERSION, USERS_BYTES_MAX};
use ringkv_command::db::{CommandError, Done};
use ringkv_command::strings::integer;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{Action, CommandSpec};
use ringkv_io::host;
use ringkv_runtime::users::Known;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::time::Duration;

/// How long a change may take to be stored, and how often that is looked at.
const SETTLE_MAX: Duration = Duration::from_secs(30);
const SETTLE_PAUSE: Duration = Duration::from_millis(2);
const NO_FILE: &str = "This Redis instance is not configured to use an ACL file. Users are kept in the data folder; --aclfile names a file";
const OUTDATED: &str = "is older than a file that was loaded or saved at another node. Nothing has changed. ACL SAVE brings it up to \
                        date; to load it anyway, edit it first";

fn put_selector(selector: &Selector, out: &mut Answer<'_>) {
    let (commands, places) = (selector.commands.clone(), selector.places.clone());
    let fields = [("commands", commands), ("keys", selector.key_rules()), ("channels", selector.channel_rules()), ("namespaces", places)];
    for (name, rules) in &fields[..fields_of(selector)] {
        out.bulk(name.as_bytes());
        out.bulk(&rules.join(&b' '));
    }
}

fn fields_of(selector: &Selector) -> usize {
    3 + usize::from(!selector.places.is_empty())
}

fn put_user(user: &User, out: &mut Answer<'_>) {
    let limits = user.limit_rules().join(" ");
    out.map(3 + fields_of(&user.selectors[0]) + usize::from(!limits.is_empty()));
    out.bulk(b"flags");
    out.set(user.flags().len());
    user.flags().iter().for_each(|flag| out.bulk(flag.as_bytes()));
    out.bulk(b"passwords");
    put_list(&user.hashes, out);
    put_selector(&user.selectors[0], out);
    out.bulk(b"selectors");
    out.array(user.selectors.len() - 1);
    for selector in &user.selectors[1..] {
        out.map(fields_of(selector));
        put_selector(selector, out);
    }
    if !limits.is_empty() {
        out.bulk(b"limits");
        out.bulk(limits.as_bytes());
    }
}

fn put_list(texts: impl IntoIterator<Item = impl AsRef<[u8]>>, out: &mut Answer<'_>) {
    let texts: Vec<_> = texts.into_iter().collect();
    out.array(texts.len());
    texts.iter().for_each(|text| out.bulk(text.as_ref()));
}

/// So many random bits, in hexadecimal digits.
fn password(bits: i64) -> Result<Vec<u8>, &'static str> {
    if !(1..=4096).contains(&bits) {
        return Err("ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096");
    }
    let mut digits = vec![0; (bits as usize).div_ceil(4)];
    ring::rand::SystemRandom::new().fill(&mut digits).map_err(|_| "ERR the system gives no random numbers")?;
    Ok(digits.into_iter().map(|byte| b"0123456789abcdef"[usize::from(byte & 15)]).collect())
}

pub(super) async fn acl(responder: &mut Responder, access: &Access, row: &CommandSpec, args: Args<'_>) {
    let done = match row.action {
        Action::AclSetuser | Action::AclDeluser | Action::AclLoad | Action::AclSave => change_users(responder, row, args).await,
        _ => show_users(responder, access, row, args),
    };
    if let Err(CommandError::Reply(text)) = done {
        responder.output.answer().error(&text);
    }
}

/// `CONFIG SET requirepass`: the user `default` has this password and no other. An empty one lets everybody in.
pub(super) async fn require_password(responder: &mut Responder, access: &Access, password: &[u8]) {
    if access.password().is_some() {
        let why = "the password comes from a file; change that, and restart the node";
        return responder.output.answer().error(&format!("ERR CONFIG SET failed (possibly related to argument 'requirepass') - {why}"));
    }
    let rule = if password.is_empty() { b"nopass".to_vec() } else { [b">", password].concat() };
    let words: OwnedArgs = [&b"acl"[..], b"setuser", b"default", b"resetpass", &rule].into_iter().collect();
    acl(responder, access, row_of(words.args()).expect("there is ACL SETUSER"), words.args()).await;
}

fn show_users(responder: &mut Responder, access: &Access, row: &CommandSpec, args: Args<'_>) -> Done {
    let (redis, table, text) = (responder.redis.clone(), responder.redis.common.users.table(), |at| cut(&args[at]));
    // The password of the port's file is one of the user `default`.
    let shown = |user: &User| {
        let mut user = user.clone();
        if let Some(password) = redis.common.node.redis().password.as_ref().filter(|_| user.name == b"default") {
            user.hashes.extend((!user.has_password(password)).then_some(hash_of(password)));
            user.takes_any_password = false;
        }
        user
    };
    match (row.action, args.len()) {
        (Action::AclWhoami, _) => {
            let name = redis.common.users.name(access.user());
            responder.output.answer().bulk(&name);
        }
        (Action::AclUsers, _) => put_list(table.all().iter().map(|user| &user.name), &mut responder.output.answer()),
        (Action::AclList, _) => put_list(table.all().iter().map(|user| shown(user).line()), &mut responder.output.answer()),
        (Action::AclGetuser, _) => match table.named(&args[2]) {
            Some((_, user)) => put_user(&shown(user), &mut responder.output.answer()),
            None => responder.output.answer().null(),
        },
        (Action::AclCat, 2) => put_list(CATEGORIES.split(' '), &mut responder.output.answer()),
        (Action::AclCat, 3) => {
            let name = CATEGORIES.split(' ').find(|name| args.is(2, name)).ok_or_else(|| format!("ERR Unknown category '{}'", text(2)))?;
            put_list(
                commands::all().filter(|row| row.categories().any(|has| has == name)).map(|row| row.name),
                &mut responder.output.answer(),
            );
        }
        (Action::AclGenpass, 2 | 3) => responder.output.answer().bulk(&password(args.get(2).map_or(Ok(256), integer)?)?),
        (Action::AclLog, 3) if args.is(2, "reset") => {
            redis.common.users.known().log.clear();
            responder.output.answer().ok();
        }
        (Action::AclLog, 2 | 3) => {
            let count = args.get(2).map_or(Ok(10), integer)?.max(0) as usize;
            redis.common.users.known().log.answer(count, redis.common.io.wall_ms(), &mut responder.output.answer());
        }
        (Action::AclDryrun, _) => {
            let (id, user) = table.named(&args[2]).ok_or_else(|| format!("ERR User '{}' not found", text(2)))?;
            let tried = row_of(args.from(3)).ok_or_else(|| format!("ERR Command '{}' not found", text(3)))?;
            if !tried.takes(args.len() - 3) {
                return Err(format!("ERR wrong number of arguments for '{}' command", tried.name).into());
            }
            match access.with_acl_request(tried, args.from(3), |acl_request| {
                redis.common.grant(id).check(acl_request).map_err(|denial| denial.sentence(&user.name, acl_request, true))
            }) {
                Ok(()) => responder.output.answer().ok(),
                Err(why) => responder.output.answer().bulk(why.as_bytes()),
            }
        }
        _ => return Err(format!("ERR unknown subcommand or wrong number of arguments for '{}'. Try ACL HELP.", text(1)).into()),
    }
    Ok(())
}

/// Waits for core 0, which stores the users and talks to the other nodes. False: it has taken too long.
async fn await_users(redis: &Redis, is_done: impl Fn(&Known) -> bool) -> bool {
    let until = redis.common.io.now().plus(SETTLE_MAX);
    while !is_done(&redis.common.users.known()) && redis.common.io.now() < until && !redis.common.is_ending() {
        redis.common.io.sleep(SETTLE_PAUSE).await;
    }
    is_done(&redis.common.users.known())
}

/// Makes sure that this node knows every `ACL SAVE` that was acknowledged, and has written its file.
async fn fetch_users(redis: &Redis) -> Done {
    let asked = {
        let mut known = redis.common.users.known();
        known.fetches_asked += 1;
        known.fetches_asked
    };
    if await_users(redis, |known| known.fetches_done >= asked).await {
        return Ok(());
    }
    Err("ERR most nodes do not answer, so the aclfile may be out of date. Nothing has changed".into())
}

async fn change_users(responder: &mut Responder, row: &CommandSpec, args: Args<'_>) -> Done {
    if row.action == Action::AclLoad && responder.redis.common.users.file.is_some() {
        fetch_users(&responder.redis).await?;
    }
    let redis = responder.redis.clone();
    let (deleted, changes) = changed_users(&redis, row, args).map_err(|why| format!("ERR {why}"))?;
    changes.into_iter().for_each(|what| responder.audit(what));
    let generation = redis.common.users.generation();
    responder.client.tally.changes_users.set(true);
    end_forbidden(&redis);
    let is_settled = await_users(&redis, |known| known.settled >= generation).await;
    if !may_stay(&redis, &responder.client) {
        responder.output.end = Some(End::Done);
    }
    responder.client.tally.changes_users.set(responder.output.end.is_some());
    if !is_settled {
        return Err("ERR the change holds at this node, but it is not on the disks of most nodes yet".into());
    }
    if let Some(why) = redis.common.users.known().save_error.as_ref().filter(|_| row.action == Action::AclSave) {
        return Err(format!("ERR {why}").into());
    }
    if row.action == Action::AclDeluser {
        responder.output.answer().count(deleted)
    } else {
        responder.output.answer().ok()
    }
    Ok(())
}

/// Changes the table, whole or not at all. Gives how many users are gone, and a sentence for each change.
fn change_table(redis: &Redis, file: Option<&str>, change: impl FnOnce(&mut UserTable) -> Result<(), String>) -> Result<Changed, String> {
    let takes_limits = redis.common.node.has_version(TENANTS_VERSION);
    redis.common.users.change(file, |table| {
        let before = table.clone();
        change(table)?;
        if !takes_limits && table.limited().any(|new| before.limited().all(|old| old != new)) {
            return Err("limits of users need release 0.1.16 or later on all nodes".to_owned());
        }
        Ok((before.all().len().saturating_sub(table.all().len()), table.changes_since(&before)))
    })
}

type Changed = (usize, Vec<String>);

fn changed_users(redis: &Redis, row: &CommandSpec, args: Args<'_>) -> Result<Changed, String> {
    let (users, now_ms) = (&redis.common.users, redis.common.io.host_wall_ms());
    let has_all_channels = redis.settings.text_of("acl-pubsub-default") == "allchannels";
    let file = users.file.as_ref().map(|(path, _)| path).ok_or(NO_FILE);
    match row.action {
        Action::AclSetuser => change_table(redis, None, |table| {
            let user = table.named(&args[2]).map_or_else(|| User::new(&args[2], has_all_channels), |(_, user)| User::clone(user));
            table.set(&args[2], Some(user.with(args.from(3).iter(), has_all_channels)?), now_ms);
            table.check_size()
        }),
        Action::AclDeluser if args.from(2).iter().any(|name| name == b"default") => Err("The 'default' user cannot be removed".to_owned()),
        Action::AclDeluser => change_table(redis, None, |table| {
            args.from(2).iter().for_each(|name| table.set(name, None, now_ms));
            Ok(())
        }),
        Action::AclLoad => {
            let (path, text) = (file?, host::read_text(file?, 2 * USERS_BYTES_MAX)?);
            let (table, hash) = (users.table(), file_hash(&text));
            let may_be_outdated = {
                let known = users.known();
                known.is_shared && known.file_hash == hash
            };
            if may_be_outdated && table.is_file_outdated(hash) && table.differs_from(&text, has_all_channels) {
                return Err(format!("{} {OUTDATED}", path.display()));
            }
            let loaded = change_table(redis, Some(&text), |table| table.load_file(&text, has_all_channels, now_ms));
            loaded.map_err(|why| format!("{}, {why}. Nothing has changed", path.display()))
        }
        _ => {
            // Core 0 of each node writes the file.
            file.and(users.table().text())?;
            users.edit(None, |table| table.note_save(now_ms));
            Ok(Changed::default())
        }
    }
}

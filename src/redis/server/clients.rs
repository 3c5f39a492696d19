//! CLIENT: what clients say of themselves, and ask about others.

use crate::Redis;
use crate::client::{About, Client, Mode, Wants};
use ringkv_command::db::{Done, SYNTAX};
use ringkv_command::stream::number;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::rc::Rc;

pub(crate) fn client_word(redis: &Redis, client: &Rc<Client>, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    let own = |change: &dyn Fn(&mut About)| change(&mut client.about.borrow_mut());
    let has_no_space = |text: &[u8]| text.iter().all(|byte| (b'!'..=b'~').contains(byte));
    match args.len() {
        2 if args.is(1, "id") => answer.int(client.about.borrow().id as i64),
        2 if args.is(1, "info") => answer.text(&(line_of(client, redis) + "\n")),
        2 if args.is(1, "getname") => {
            let name = client.about.borrow().name.clone();
            if name.is_empty() { answer.null() } else { answer.bulk(&name) }
        }
        3 if args.is(1, "setname") => {
            if !has_no_space(&args[2]) {
                return Err("ERR Client names cannot contain spaces, newlines or special characters.".into());
            }
            own(&|about| about.name = args[2].to_vec());
            answer.ok();
        }
        4 if args.is(1, "setinfo") => {
            if !has_no_space(&args[3]) {
                return Err(format!("ERR {} cannot contain spaces, newlines or special characters.", args[2].escape_ascii()).into());
            }
            if args.is(2, "lib-name") {
                own(&|about| about.library = args[3].to_vec());
            } else if args.is(2, "lib-ver") {
                own(&|about| about.library_version = args[3].to_vec());
            } else {
                return Err(format!("ERR Unrecognized option '{}'", args[2].escape_ascii()).into());
            }
            answer.ok();
        }
        3 if args.is(1, "no-evict") => {
            client.tally.is_no_evict.set(is_on(args)?);
            answer.ok();
        }
        3 if args.is(1, "no-touch") => {
            client.tally.is_no_touch.set(is_on(args)?);
            answer.ok();
        }
        3 if args.is(1, "reply") => return reply_mode(client, args, answer),
        _ => return Err(SYNTAX.into()),
    }
    Ok(())
}

/// The clients of this core whom CLIENT LIST means.
pub(crate) fn client_lines(redis: &Redis, args: Args<'_>) -> String {
    let Ok(who) = ListWho::parse(args) else { return String::new() };
    let is_meant = |client: &&Rc<Client>| {
        who.ids.as_ref().is_none_or(|ids| ids.contains(&client.about.borrow().id))
            && who.kind.is_none_or(|kind| kind == ClientType::of(client))
    };
    redis.clients.all().iter().filter(is_meant).map(|client| line_of(client, redis) + "\n").collect()
}

/// Ends those of this core whom CLIENT KILL means, but not `but`: how many.
pub(crate) fn kill_clients(redis: &Redis, args: Args<'_>, but: u64) -> usize {
    let Ok(who) = KillWho::parse(args, redis) else { return 0 };
    let is_meant = |other: &Rc<Client>| other.about.borrow().id != but && who.means(other, redis);
    let meant: Vec<Rc<Client>> = redis.clients.all().into_iter().filter(is_meant).collect();
    meant.iter().for_each(|other| other.end());
    meant.len()
}

/// Where the Redis port listens, as clients see it.
fn own_address(redis: &Redis) -> String {
    format!("{}:{}", redis.common.node.listen_ip(), redis.common.node.redis_port())
}

fn is_on(args: Args<'_>) -> Result<bool, &'static str> {
    if args.is(2, "on") {
        Ok(true)
    } else if args.is(2, "off") {
        Ok(false)
    } else {
        Err(SYNTAX)
    }
}

/// All clients in the order in which they came. Each core has told of its own.
pub(crate) fn in_order(lines: &str) -> String {
    let id = |line: &&str| line.strip_prefix("id=").and_then(|rest| rest.split(' ').next()?.parse::<u64>().ok());
    let mut lines: Vec<&str> = lines.split_inclusive('\n').collect();
    lines.sort_by_key(id);
    lines.concat()
}

/// The sorts of clients that CLIENT LIST and CLIENT KILL know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientType {
    Normal,
    Subscriber,
    /// There are none.
    Replica,
}

impl ClientType {
    fn parse(name: &[u8]) -> Result<ClientType, String> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(ClientType::Normal),
            b"pubsub" => Ok(ClientType::Subscriber),
            b"master" | b"replica" | b"slave" => Ok(ClientType::Replica),
            _ => Err(format!("ERR Unknown client type '{}'", name.escape_ascii())),
        }
    }

    fn of(client: &Client) -> ClientType {
        if client.is_subscribed() { ClientType::Subscriber } else { ClientType::Normal }
    }
}

/// Whom CLIENT LIST means: all, unless something is said.
#[derive(Debug, Default)]
pub(crate) struct ListWho {
    ids: Option<Vec<u64>>,
    kind: Option<ClientType>,
}

impl ListWho {
    pub(crate) fn parse(args: Args<'_>) -> Result<ListWho, String> {
        if args.len() == 2 {
            return Ok(ListWho::default());
        }
        if args.is(2, "type") && args.len() == 4 {
            return Ok(ListWho { kind: Some(ClientType::parse(&args[3])?), ids: None });
        }
        if !args.is(2, "id") || args.len() < 4 {
            return Err(SYNTAX.to_owned());
        }
        let ids: Option<Vec<u64>> = args.from(3).iter().map(number).collect();
        Ok(ListWho { ids: Some(ids.ok_or("ERR Invalid client ID")?), kind: None })
    }
}

/// Whom CLIENT KILL means.
#[derive(Debug, Default)]
pub(crate) struct KillWho {
    address: Option<Vec<u8>>,
    own_address: Option<Vec<u8>>,
    user: Option<ringkv_acl::UserId>,
    id: Option<u64>,
    kind: Option<ClientType>,
    /// Only those that have been there for so many seconds.
    age_s: Option<u64>,
    pub(crate) spares_me: bool,
}

impl KillWho {
    pub(crate) fn parse(args: Args<'_>, redis: &Redis) -> Result<KillWho, String> {
        let mut who = KillWho { spares_me: true, ..KillWho::default() };
        if args.len() == 3 {
            return Ok(KillWho { address: Some(args[2].to_vec()), spares_me: false, ..who });
        }
        for at in (2..args.len()).step_by(2) {
            let Some(value) = args.get(at + 1) else { return Err(SYNTAX.to_owned()) };
            if args.is(at, "addr") {
                who.address = Some(value.to_vec());
            } else if args.is(at, "laddr") {
                who.own_address = Some(value.to_vec());
            } else if args.is(at, "id") {
                who.id = Some(number(value).filter(|id| *id > 0).ok_or("ERR client-id should be greater than 0")?);
            } else if args.is(at, "maxage") {
                let age_s = parse_i64(value).ok_or("ERR maxage is not an integer or out of range")?;
                who.age_s = Some(u64::try_from(age_s).ok().filter(|age_s| *age_s > 0).ok_or("ERR maxage should be greater than 0")?);
            } else if args.is(at, "type") {
                who.kind = Some(ClientType::parse(value)?);
            } else if args.is(at, "skipme") && (args.is(at + 1, "yes") || args.is(at + 1, "no")) {
                who.spares_me = args.is(at + 1, "yes");
            } else if args.is(at, "user") {
                who.user =
                    Some(redis.common.users.table().named(value).ok_or_else(|| format!("ERR No such user '{}'", value.escape_ascii()))?.0)
            } else {
                return Err(SYNTAX.to_owned());
            }
        }
        Ok(who)
    }

    pub(crate) fn means(&self, client: &Client, redis: &Redis) -> bool {
        let (about, now) = (client.about.borrow(), redis.common.io.now());
        self.address.as_ref().is_none_or(|address| about.address.to_string().as_bytes() == &address[..])
            && self.own_address.as_ref().is_none_or(|address| own_address(redis).as_bytes() == &address[..])
            && self.id.is_none_or(|id| about.id == id)
            && self.user.is_none_or(|user| about.user == user)
            && self.kind.is_none_or(|kind| kind == ClientType::of(client))
            && self.age_s.is_none_or(|age_s| now.since(about.since).as_secs() >= age_s)
    }
}

/// What a client is doing, in the letters of CLIENT LIST.
fn flags_of(client: &Rc<Client>, redis: &Redis) -> String {
    let tally = &client.tally;
    let tracking = client.about.borrow().tracking.clone();
    let has = |is_so: &dyn Fn(&Mode) -> bool| tracking.as_ref().is_some_and(is_so);
    let has_lost_watch = client.about.borrow().has_lost_watch || tally.watched.borrow().iter().any(|touched| touched.get());
    let flags = [
        ('O', redis.monitors.has(client)),
        ('P', client.is_subscribed()),
        ('x', client.queued.get().is_some()),
        ('b', client.is_waiting.get() || tally.is_paused.get()),
        ('d', has_lost_watch),
        ('e', tally.is_no_evict.get()),
        ('T', tally.is_no_touch.get()),
        ('t', has(&|_| true)),
        ('R', has(&|mode| mode.is_broken)),
        ('B', has(&|mode| mode.is_broadcast)),
    ];
    let text: String = flags.into_iter().filter(|(_, is_so)| *is_so).map(|(letter, _)| letter).collect();
    if text.is_empty() { "N".to_owned() } else { text }
}

/// A client as CLIENT LIST has it.
pub(crate) fn line_of(client: &Rc<Client>, redis: &Redis) -> String {
    let user = redis.common.users.name(client.about.borrow().user).escape_ascii().to_string();
    let (about, tally, now) = (client.about.borrow(), &client.tally, redis.common.io.now());
    let (out, waiting) = (client.conn.out.borrow(), client.held());
    let kept = client.conn.out_bytes() - out.len();
    let own = size_of::<Client>() + tally.input_bytes.get() + tally.argument_bytes.get() + tally.queue_bytes.get();
    format!(
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={} watch={} qbuf={} qbuf-free=0 \
         argv-mem={} multi-mem={} rbs={} rbp={} obl={} oll={} omem={kept} tot-mem={} events={} cmd={} user={user} redir={} resp={} \
         lib-name={} lib-ver={}",
        about.id,
        about.address,
        own_address(redis),
        about.id,
        about.name.escape_ascii(),
        now.since(about.since).as_secs(),
        now.since(client.last.get()).as_secs(),
        flags_of(client, redis),
        about.database,
        about.channels.len(),
        about.patterns.len(),
        about.shard_channels.len(),
        client.queued.get().map_or(-1, |queued| queued as i64),
        tally.watched.borrow().len(),
        tally.input_bytes.get(),
        tally.argument_bytes.get(),
        tally.queue_bytes.get(),
        out.capacity(),
        out.capacity(),
        out.len(),
        waiting.0,
        own + kept + out.capacity(),
        if client.conn.is_sending() { "rw" } else { "r" },
        client.last_command.get().map_or("", |row| row.name),
        about.tracking.as_ref().map_or(-1, |mode| mode.redirect as i64),
        if about.is_resp3 { 3 } else { 2 },
        about.library.escape_ascii(),
        about.library_version.escape_ascii(),
    )
}

fn reply_mode(client: &Client, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    if args.is(2, "on") {
        client.wants.set(Wants::All);
        answer.ok();
    } else if args.is(2, "off") {
        client.wants.set(Wants::None);
    } else if args.is(2, "skip") {
        if client.wants.get() != Wants::None {
            client.wants.set(Wants::SkipNext);
        }
    } else {
        return Err(SYNTAX.into());
    }
    Ok(())
}

//! CLIENT: what clients say of themselves, and ask about others.

use crate::Redis;
use crate::client::{About, Client, Mode, Wants};
use ringkv_base::limits::DATABASES;
use ringkv_command::db::{Done, SYNTAX};
use ringkv_command::streams::stream::number;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::collections::{BTreeMap, BTreeSet};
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
    let Ok(who) = Who::parse(args, redis) else { return String::new() };
    redis.clients.all().iter().filter(|client| who.means(client, redis)).map(|client| line_of(client, redis) + "\n").collect()
}

/// Ends those of this core whom CLIENT KILL means, but not `but`: how many.
pub(crate) fn kill_clients(redis: &Redis, args: Args<'_>, but: u64) -> usize {
    let Ok(who) = Who::parse(args, redis) else { return 0 };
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

/// All clients in the order in which they came, without the one that is `spared`. Each core has told of its own.
pub(crate) fn in_order(lines: &str, spared: Option<u64>) -> String {
    let id = |line: &&str| line.strip_prefix("id=").and_then(|rest| rest.split(' ').next()?.parse::<u64>().ok());
    let mut lines: Vec<&str> = lines.split_inclusive('\n').filter(|line| spared.is_none() || id(line) != spared).collect();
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
            b"master" | b"primary" | b"replica" | b"slave" => Ok(ClientType::Replica),
            _ => Err(format!("ERR Unknown client type '{}'", name.escape_ascii())),
        }
    }

    fn of(client: &Client) -> ClientType {
        if client.is_subscribed() { ClientType::Subscriber } else { ClientType::Normal }
    }
}

/// The letters that Valkey's filter FLAGS takes.
const FLAGS: &[u8] = b"bcdeirtuxABEIMNOPRSTU";

/// One condition of CLIENT LIST or CLIENT KILL.
#[derive(Debug)]
enum Filter {
    Ids(BTreeSet<u64>),
    Address(Vec<u8>),
    OwnAddress(Vec<u8>),
    Ip(Vec<u8>),
    Name(Vec<u8>),
    Library(Vec<u8>),
    LibraryVersion(Vec<u8>),
    /// The client has all of them.
    Flags(BTreeSet<u8>),
    User(ringkv_acl::UserId),
    Type(ClientType),
    Database(i64),
    /// At least so many seconds.
    Age(u64),
    Idle(u64),
}

impl Filter {
    /// A filter with one value. `word` is in small letters, and may begin with `not-`.
    fn parse(word: &str, value: &[u8], redis: &Redis) -> Result<Filter, String> {
        let integer = |name: &str| parse_i64(value).ok_or_else(|| format!("ERR {name} is not an integer or out of range"));
        let seconds = || u64::try_from(integer(word)?).ok().filter(|time| *time > 0).ok_or(format!("ERR {word} should be greater than 0"));
        let (is_negated, shown) = (word.starts_with("not-"), value.escape_ascii());
        Ok(match word.strip_prefix("not-").unwrap_or(word) {
            "addr" => Filter::Address(value.to_vec()),
            "laddr" => Filter::OwnAddress(value.to_vec()),
            "ip" => Filter::Ip(value.to_vec()),
            "name" => Filter::Name(value.to_vec()),
            "lib-name" => Filter::Library(value.to_vec()),
            "lib-ver" => Filter::LibraryVersion(value.to_vec()),
            "flags" if value.iter().all(|flag| FLAGS.contains(flag)) => Filter::Flags(value.iter().copied().collect()),
            "flags" => {
                return Err(format!(
                    "ERR Unknown flags found in the {} filter: {shown}",
                    if is_negated { "NOT-FLAGS" } else { "provided" }
                ));
            }
            "user" => Filter::User(redis.common.users.table().named(value).ok_or_else(|| format!("ERR No such user '{shown}'"))?.0),
            "type" => Filter::Type(ClientType::parse(value)?),
            "db" => match integer(&word.to_ascii_uppercase())? {
                number if (0..i64::from(DATABASES)).contains(&number) => Filter::Database(number),
                _ => return Err(format!("ERR {} number should be between 0 and {}", word.to_ascii_uppercase(), DATABASES - 1)),
            },
            "maxage" if !is_negated => Filter::Age(seconds()?),
            "idle" if !is_negated => Filter::Idle(seconds()?),
            _ => return Err(SYNTAX.to_owned()),
        })
    }

    fn holds(&self, client: &Rc<Client>, redis: &Redis) -> bool {
        let (about, now) = (client.about.borrow(), redis.common.io.now());
        match self {
            Filter::Ids(ids) => ids.contains(&about.id),
            Filter::Address(address) => about.address.to_string().as_bytes() == address,
            Filter::OwnAddress(address) => own_address(redis).as_bytes() == address,
            Filter::Ip(ip) => about.address.ip().to_string().as_bytes() == ip,
            Filter::Name(name) => !name.is_empty() && about.name == *name,
            Filter::Library(name) => !name.is_empty() && about.library == *name,
            Filter::LibraryVersion(version) => !version.is_empty() && about.library_version == *version,
            Filter::Flags(flags) => flags.is_subset(&flags_of(client, redis).bytes().collect()),
            Filter::User(user) => about.user == *user,
            Filter::Type(kind) => ClientType::of(client) == *kind,
            Filter::Database(number) => i64::from(about.database) == *number,
            Filter::Age(seconds) => now.since(about.since).as_secs() >= *seconds,
            Filter::Idle(seconds) => now.since(client.last.get()).as_secs() >= *seconds,
        }
    }
}

/// Whom CLIENT LIST or CLIENT KILL means.
#[derive(Debug)]
pub(crate) struct Who {
    /// By their words. Of a word that is said twice, the last counts.
    filters: BTreeMap<String, Filter>,
    pub(crate) spares_me: bool,
}

impl Who {
    pub(crate) fn parse(args: Args<'_>, redis: &Redis) -> Result<Who, String> {
        let kills = args.is(1, "kill");
        if kills && args.len() == 3 {
            return Ok(Who { filters: [("addr".to_owned(), Filter::Address(args[2].to_vec()))].into(), spares_me: false });
        }
        let (mut who, mut at) = (Who { filters: BTreeMap::new(), spares_me: kills }, 2);
        while at < args.len() {
            let (word, value) = (String::from_utf8_lossy(&args[at]).to_ascii_lowercase(), args.get(at + 1).ok_or(SYNTAX)?);
            if word == "skipme" && (args.is(at + 1, "yes") || args.is(at + 1, "no")) {
                who.spares_me = args.is(at + 1, "yes");
            } else if word == "id" || word == "not-id" {
                let ids: Vec<u64> = args.from(at + 1).iter().map_while(number).collect();
                if ids.is_empty() || kills && ids.contains(&0) {
                    return Err(if kills { "ERR client-id should be greater than 0" } else { "ERR Invalid client ID" }.to_owned());
                }
                at += ids.len() - 1;
                match who.filters.get_mut(&word) {
                    // No client that is named as an exception may be ended.
                    Some(Filter::Ids(spared)) if word == "not-id" => spared.extend(ids),
                    _ => _ = who.filters.insert(word, Filter::Ids(ids.into_iter().collect())),
                }
            } else {
                let filter = Filter::parse(&word, value, redis)?;
                who.filters.insert(word, filter);
            }
            at += 2;
        }
        Ok(who)
    }

    pub(crate) fn means(&self, client: &Rc<Client>, redis: &Redis) -> bool {
        self.filters.iter().all(|(word, filter)| filter.holds(client, redis) != word.starts_with("not-"))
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
    // Some libraries refuse unknown fields in CLIENT INFO. A client that asks about itself is not slowed.
    let slowed = client.conn.slowed_by().map(|stage| format!(" slowed={}", stage.name())).unwrap_or_default();
    let own = size_of::<Client>() + tally.input_bytes.get() + tally.argument_bytes.get() + tally.queue_bytes.get();
    format!(
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={} watch={} qbuf={} qbuf-free=0 \
         argv-mem={} multi-mem={} rbs={} rbp={} obl={} oll={} omem={kept} tot-mem={} events={} cmd={} user={user} redir={} resp={} \
         lib-name={} lib-ver={}{slowed}",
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

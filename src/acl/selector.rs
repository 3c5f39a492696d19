//! One set of rules: commands, keys, channels and namespaces. A request is allowed if one selector of its user allows all of it.

use super::commands::{self, CATEGORIES, FACTS, READ, WRITE, access_of, number_of, row_named};
use super::patterns::Patterns;
use super::rights::{self, Keys, Places, Right};
use ringkv_base::limits::DATABASES;
use ringkv_command::keys::glob::fits;
use ringkv_command::table::words::named;
use ringkv_command::table::{CommandSpec, Flag, How, Server};
use ringkv_wire::resp::Args;

pub(super) const SYNTAX: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";
const SOME_DATABASES: &str = "ringkv cannot keep a user to some databases. Use key patterns or ns:PATTERN instead";

/// Commands of Valkey 9.1 that its ACL files may name. Nobody can run one that a node lacks, so its rule has no effect.
const OF_VALKEY: &str = "client|capa client|import-source cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations \
                         cluster|migrateslots cluster|slot-stats cluster|syncslots clusterscan commandlog commandlog|get commandlog|help \
                         commandlog|len commandlog|reset script|show";

/// What `role:NAME` stands for.
const ROLES: [(&str, &str); 3] = [
    ("admin", "allkeys allchannels +@all"),
    ("monitor", "+ping +info"),
    ("backup", "%R~* +@read +ping +info +select +function|list +function|dump +eval_ro +save +acl|list +config|get"),
];

/// Why a request is refused. Where selectors differ, the highest is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denial {
    Command,
    Namespace,
    /// The operation reaches more than the user may. The text says what he needs.
    Reach(&'static str),
    /// By its place among the arguments.
    Key(usize),
    Channel(usize),
    /// The option at this place reads keys that the request does not name.
    AnyKey(usize),
}

/// A request, as rules see it.
#[derive(Clone, Copy)]
pub struct AclRequest<'a> {
    pub row: &'a CommandSpec,
    pub args: Args<'a>,
    /// None: a database.
    pub namespace: Option<&'a str>,
    pub right: &'static Right,
}

impl<'a> AclRequest<'a> {
    /// A command of Redis, with the right of its row.
    #[inline]
    pub fn new(row: &'a CommandSpec, args: Args<'a>, namespace: Option<&'a str>) -> AclRequest<'a> {
        AclRequest { row, args, namespace, right: rights::of_command(row, args) }
    }
}

/// One of the places that a request reaches.
#[derive(Clone, Copy)]
pub(crate) enum Place<'a> {
    None,
    /// A namespace, or else the databases.
    In(Option<&'a str>),
    Everywhere,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Selector {
    /// In the order of `commands::all`.
    allowed: Vec<bool>,
    /// Commands that are allowed with one first argument.
    first_words: Vec<(usize, Vec<u8>)>,
    /// What has made both, beginning with `+@all` or `-@all`.
    pub commands: Vec<Vec<u8>>,
    keys: Patterns,
    channels: Vec<Vec<u8>>,
    /// `ns:PATTERN` and `databases`. Without any, the selector holds everywhere.
    pub places: Vec<Vec<u8>>,
}

pub(super) fn has_blank(text: &[u8]) -> bool {
    text.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0B))
}

impl Selector {
    /// It allows no command and no key.
    pub(crate) fn new(has_all_channels: bool) -> Selector {
        let (first_words, keys, places) = Default::default();
        let channels = if has_all_channels { vec![b"*".to_vec()] } else { Vec::new() };
        Selector { allowed: vec![false; FACTS.len()], first_words, commands: vec![b"-@all".to_vec()], keys, channels, places }
    }

    /// # Errors
    /// In the words of Redis.
    pub(crate) fn apply(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        match &rule.to_ascii_lowercase()[..] {
            _ if has_blank(rule) => return Err(SYNTAX),
            b"allkeys" | b"~*" => self.keys.add(b"*", READ | WRITE),
            b"resetkeys" => self.keys = Patterns::default(),
            b"allchannels" | b"&*" => self.channels = vec![b"*".to_vec()],
            b"resetchannels" => self.channels.clear(),
            b"allcommands" => return self.apply(b"+@all"),
            b"nocommands" => return self.apply(b"-@all"),
            // Valkey's rules about database numbers. Only those that allow all of them are taken, and nothing is stored.
            b"alldbs" => {}
            [b'd', b'b', b'=', numbers @ ..] if names_all_databases(numbers)? => {}
            b"resetdbs" | [b'd', b'b', b'=', ..] => return Err(SOME_DATABASES),
            b"everywhere" => self.places.clear(),
            b"databases" => add_once(&mut self.places, b"databases"),
            [b'n', b's', b':', _, ..] => add_once(&mut self.places, &[b"ns:", &rule[3..]].concat()),
            [b'~' | b'%', ..] => return self.add_keys(rule),
            [b'&', ..] if self.has_all_channels() => {
                return Err("Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. \
                            Try 'resetchannels' to start with an empty list of channels");
            }
            [b'&', ..] => add_once(&mut self.channels, &rule[1..]),
            lower @ [b'+' | b'-', ..] => return self.change_commands(lower),
            other => {
                let role = other.strip_prefix(b"role:").ok_or(SYNTAX)?;
                let (_, rules) = ROLES.iter().find(|(name, _)| name.as_bytes() == role).ok_or("A role is admin, monitor or backup")?;
                let has_all_keys = self.keys.allow_all(READ | WRITE);
                return rules
                    .split(' ')
                    .filter(|rule| !has_all_keys || !rule.starts_with('%'))
                    .try_for_each(|rule| self.apply(rule.as_bytes()));
            }
        }
        Ok(())
    }

    fn add_keys(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        if self.keys.allow_all(READ | WRITE) {
            return Err("Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
                        'resetkeys' to start with an empty list of patterns");
        }
        let mut parts = rule.splitn(2, |byte| *byte == b'~');
        let access = match &parts.next().unwrap_or_default().to_ascii_lowercase()[..] {
            b"" | b"%rw" | b"%wr" => READ | WRITE,
            b"%r" => READ,
            b"%w" => WRITE,
            _ => return Err(SYNTAX),
        };
        self.keys.add(parts.next().unwrap_or_default(), access);
        Ok(())
    }

    fn change_commands(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        let (is_allowed, name) = (rule[0] == b'+', &rule[1..]);
        let is_under = |other: &[u8]| name == b"@all" || other.strip_prefix(name).is_some_and(|rest| matches!(rest, [] | [b'|', ..]));
        let category = name.strip_prefix(b"@").and_then(|name| CATEGORIES.split(' ').find(|known| known.as_bytes() == name));
        let is_meant =
            |row: &CommandSpec| category.map_or_else(|| is_under(row.name.as_bytes()), |name| row.categories().any(|has| has == name));
        let meant: Vec<usize> = commands::all().enumerate().filter(|(_, row)| is_meant(row)).map(|(at, _)| at).collect();
        meant.iter().for_each(|at| self.allowed[*at] = is_allowed);
        self.first_words.retain(|(at, _)| !meant.contains(at));
        if meant.is_empty() {
            if OF_VALKEY.split(' ').any(|other| other.as_bytes() == name) {
                return Ok(());
            }
            let bar = name.iter().rposition(|byte| *byte == b'|').filter(|_| is_allowed).ok_or(UNKNOWN)?;
            match named(&name[..bar]).ok_or(UNKNOWN)? {
                row if row.has_flag(Flag::Subcommand) => return Err("Allowing first-arg of a subcommand is not supported"),
                _ if bar + 1 == name.len() => return Err(SYNTAX),
                row if row.has_words => return Err(UNKNOWN),
                row => self.first_words.push((number_of(row), name[bar + 1..].to_vec())),
            }
        }
        self.commands.retain(|earlier| !is_under(&earlier[1..]));
        self.commands.push(rule.to_vec());
        Ok(())
    }

    fn has_all_channels(&self) -> bool {
        self.channels == [b"*"]
    }

    /// It allows everything.
    pub fn is_unbounded(&self) -> bool {
        self.commands == [b"+@all"] && self.keys.allow_all(READ | WRITE) && self.has_all_channels() && self.places.is_empty()
    }

    pub fn key_rules(&self) -> Vec<Vec<u8>> {
        self.keys.rules()
    }

    pub fn channel_rules(&self) -> Vec<Vec<u8>> {
        self.channels.iter().map(|pattern| [b"&", &pattern[..]].concat()).collect()
    }

    /// The rules that make it.
    pub(crate) fn text(&self) -> Vec<u8> {
        let reset = if self.has_all_channels() { Vec::new() } else { vec![b"resetchannels".to_vec()] };
        [self.places.clone(), self.key_rules(), reset, self.channel_rules(), self.commands.clone()].concat().join(&b' ')
    }

    /// A pattern that a client subscribes to must stand in the rules as it is.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.has_all_channels() || self.channels.iter().any(|pattern| if is_pattern { pattern == name } else { fits(pattern, name) })
    }

    #[inline]
    fn has_place(&self, place: Place<'_>) -> bool {
        let is_here = |rule: &Vec<u8>| match (rule.strip_prefix(b"ns:"), place) {
            (_, Place::None) | (None, Place::In(None)) => true,
            (Some(pattern), Place::In(Some(name))) => fits(pattern, name.as_bytes()),
            _ => false,
        };
        self.places.is_empty() || self.places.iter().any(is_here)
    }

    /// Whether a pattern covers this key, or without one all keys. With `access` 0 that allows only the name.
    pub(crate) fn covers(&self, place: Place<'_>, key: Option<&[u8]>, access: u8) -> bool {
        self.has_place(place) && key.map_or_else(|| self.keys.allow_all(access), |key| self.keys.allow(key, access))
    }

    pub(crate) fn allows_command(&self, name: &str) -> bool {
        self.allowed[number_of(row_named(name))]
    }

    fn reaches(&self, right: &Right, place: Place<'_>) -> bool {
        let has_keys = match right.keys {
            Keys::Named => true,
            Keys::All(access) => self.keys.allow_all(access),
            Keys::Exported => self.keys.list.is_empty() || self.keys.allow_all(READ),
            Keys::Counted if self.allows_command("info") => return true,
            Keys::Counted => self.keys.allow_all(0),
        };
        has_keys && self.has_place(place) && right.commands.iter().all(|name| self.allows_command(name))
    }

    #[inline]
    pub(crate) fn check(&self, AclRequest { row, args, right, .. }: AclRequest<'_>, place: Place<'_>) -> Result<(), Denial> {
        let number = number_of(row);
        let is_first = |(at, word): &(usize, Vec<u8>)| *at == number && args.get(1).is_some_and(|first| first.eq_ignore_ascii_case(word));
        if !self.allowed[number] && right.has_own_rule && !row.is_open && !self.first_words.iter().any(is_first) {
            return Err(Denial::Command);
        }
        if matches!(right.places, Places::Selected | Places::Databases) && !self.has_place(place) {
            return Err(Denial::Namespace);
        }
        if !right.needs.is_empty() && !self.reaches(right, place) {
            return Err(Denial::Reach(right.needs));
        }
        let facts = &FACTS[number];
        match facts.one_key.zip(args.get(1)) {
            Some((access, key)) => self.keys.allow(key, access).then_some(()).ok_or(Denial::Key(1)),
            None => self.denial_of_arguments(row, args).map_or(Ok(()), Err),
        }
    }

    fn denial_of_arguments(&self, row: &CommandSpec, args: Args<'_>) -> Option<Denial> {
        if row.has_flag(Flag::InPubSubGroup) {
            let end = match row.how {
                How::Own(Server::Publish | Server::Spublish) => args.len().min(2),
                How::Own(Server::Subscribe | Server::Ssubscribe | Server::Psubscribe) => args.len(),
                How::Own(Server::Pubsub) if row.name.ends_with("numsub") => args.len(),
                _ => 0,
            };
            let is_pattern = matches!(row.how, How::Own(Server::Psubscribe));
            return (1 + usize::from(row.has_flag(Flag::Subcommand))..end)
                .find(|at| !self.allows_channel(&args[*at], is_pattern))
                .map(Denial::Channel);
        }
        if self.keys.allow_all(READ | WRITE) {
            return None;
        }
        // Of several destinations the last one is used.
        let stores = |at: &usize| row.has_flag(Flag::StoreOption) && (args.is(at - 1, "store") || args.is(at - 1, "storedist"));
        let mut keys = row.keys_with_flags(args).into_iter().chain((3..args.len()).filter(stores).map(|at| (at, "update")));
        let key = keys.find(|(at, flags)| !self.keys.allow(&args[*at], access_of(flags)));
        let reads_any = |at: &usize| {
            row.has_flag(Flag::ReadsByPattern)
                && (args.is(*at, "get") || args.is(*at, "by") && args.get(at + 1).is_some_and(|by| by.contains(&b'*')))
        };
        key.map(|(at, _)| Denial::Key(at))
            .or_else(|| (2..args.len()).find(reads_any).filter(|_| !self.keys.allow_all(READ)).map(Denial::AnyKey))
    }
}

/// Reads a list such as `0,3`.
fn names_all_databases(list: &[u8]) -> Result<bool, &'static str> {
    let numbers =
        list.split(|byte| *byte == b',').map(ringkv_command::streams::stream::number).collect::<Option<Vec<u64>>>().ok_or(SYNTAX)?;
    Ok((0..DATABASES).all(|number| numbers.contains(&number.into())))
}

pub(super) fn add_once(list: &mut Vec<Vec<u8>>, more: &[u8]) {
    if !list.iter().any(|known| known == more) {
        list.push(more.to_vec());
    }
}

fn refused_namespace(acl_request: AclRequest<'_>) -> Option<&str> {
    acl_request.namespace.filter(|_| acl_request.right.places == Places::Selected)
}

impl Denial {
    /// As ACL LOG has them: the reason, and what was refused.
    pub fn object<'a>(self, acl_request: AclRequest<'a>) -> (&'static str, &'a [u8]) {
        match self {
            Denial::Command | Denial::Reach(_) | Denial::AnyKey(_) => ("command", acl_request.row.name.as_bytes()),
            Denial::Namespace => ("namespace", refused_namespace(acl_request).unwrap_or("databases").as_bytes()),
            Denial::Key(at) => ("key", acl_request.args.get(at).unwrap_or_default()),
            Denial::Channel(at) => ("channel", acl_request.args.get(at).unwrap_or_default()),
        }
    }

    /// In the words of Redis, which names keys and channels only to administrators.
    pub fn sentence(self, user: &[u8], acl_request: AclRequest<'_>, is_verbose: bool) -> String {
        let (reason, object) = self.object(acl_request);
        let (user, object) = (String::from_utf8_lossy(user), String::from_utf8_lossy(object));
        match self {
            Denial::Command => format!("User {user} has no permissions to run the '{object}' command"),
            Denial::Reach(needs) => format!("User {user} has no permissions for all that this '{object}' reaches: it needs {needs}"),
            Denial::AnyKey(at) => {
                let option = String::from_utf8_lossy(&acl_request.args[at]).to_uppercase();
                format!("{option} option of {} denied due to insufficient ACL permissions.", object.trim_end_matches("_ro").to_uppercase())
            }
            Denial::Namespace if refused_namespace(acl_request).is_none() => {
                format!("User {user} has no permissions to access the databases")
            }
            Denial::Namespace if object.is_empty() => format!("User {user} has no permissions to access a namespace that was removed"),
            Denial::Key(_) | Denial::Channel(_) if !is_verbose => format!("No permissions to access a {reason}"),
            _ => format!("User {user} has no permissions to access the '{object}' {reason}"),
        }
    }
}

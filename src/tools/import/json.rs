//! Replays the JSON commands of a server whose module gives them other meanings than a node does.
//!
//! A node follows Redis 8.8. Earlier versions of RedisJSON and Valkey's module agree with it on most documents and paths. Where the
//! difference is simple, the command is rewritten. Where it depends on the document, a script checks that on the node. If a check fails,
//! or nothing is known about a path, the command still runs, and the import names its key.

mod path;

use super::target::Change;
use path::Step;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Args;

pub(super) const OTHER_MEANING: &str =
    "the source's JSON module may have given this command another meaning; copy from a snapshot, or run a pass with --delete";
pub(super) const ROUNDED: &str = "a number in it has more digits than a node keeps";
/// This many digits tell all doubles apart.
const DIGITS_MAX: usize = 17;

/// Takes the name of a check, a path and an argument, for each check.
const CHECK: &str = "local function ask(command, path) return redis.call('JSON.' .. command, KEYS[1], path) end
local function count(path) return #ask('TYPE', path) end
local function all(list, holds)
  for at, item in ipairs(list) do if item and not holds(item, list[at + 1]) then return false end end
  return true
end
local checks = {}
function checks.types(path, types) return all(ask('TYPE', path), function(name) return types:find(name, 1, true) end) end
function checks.as_many(path, other) return count(path) == count(other) end
function checks.as_long(path, least) return all(ask('ARRLEN', path), function(len) return len >= tonumber(least) end) end
function checks.exact(path)
  return all(cjson.decode(ask('GET', path)), function(value) return type(value) ~= 'number' or math.abs(value) < 2 ^ 53 end)
end
function checks.no_prefix(path, parent)
  local function are_apart(names)
    table.sort(names)
    return all(names, function(name, after) return not after or after:sub(1, #name) ~= name end)
  end
  return count(path) < 2 or all(ask('ARRLEN', parent), function(len) return len <= 10 end) and all(ask('OBJKEYS', parent), are_apart)
end
function checks.no_longer_name(path, name)
  return count(path) < 2 or not ask('GET', '$'):find('\"' .. name:gsub('%-', '%%-') .. '[^\"]+\":')
end
if redis.call('EXISTS', KEYS[1]) == 0 then return redis.error_reply('ERR no document') end
for at = 1, #ARGV, 3 do
  if not checks[ARGV[at]](ARGV[at + 1], ARGV[at + 2]) then return redis.error_reply('ERR ' .. ARGV[at]) end
end";

/// JSON.DEL that leaves an empty root. The second path has the matches that are entries of the root.
const DELETE: &str = "local root = redis.call('JSON.TYPE', KEYS[1], '.')
if root ~= 'object' and root ~= 'array' then return 0 end
if #redis.call('JSON.TYPE', KEYS[1], ARGV[2]) == redis.call(root == 'array' and 'JSON.ARRLEN' or 'JSON.OBJLEN', KEYS[1], '.') then
  return redis.call('JSON.CLEAR', KEYS[1], '$')
end
return redis.call('JSON.DEL', KEYS[1], ARGV[1])";

/// The server that wrote a log, as its snapshot says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// The log has no snapshot. The checks for all servers apply.
    Unknown,
    /// With the first two numbers of its version.
    Redis(u64, u64),
    Valkey,
}

impl Dialect {
    pub(super) fn of_redis(version: &[u8]) -> Dialect {
        let mut numbers = version.split(|byte| *byte == b'.').map_while(ringkv_command::streams::stream::number);
        numbers.next().zip(numbers.next()).map_or(Dialect::Unknown, |(major, minor)| Dialect::Redis(major, minor))
    }

    fn may_be_valkey(self) -> bool {
        !matches!(self, Dialect::Redis(..))
    }

    fn may_be_redis_before(self, version: (u64, u64)) -> bool {
        if let Dialect::Redis(major, minor) = self { (major, minor) < version } else { self == Dialect::Unknown }
    }
}

/// Whether a JSON text has a number that neither an integer of 64 bits nor a double holds. Valkey keeps the text of such a number.
pub(super) fn has_long_number(mut text: &[u8]) -> bool {
    let mut is_in_string = false;
    while let Some(first) = text.first() {
        let mut len = if *first == b'\\' { 2 } else { 1 };
        is_in_string ^= *first == b'"';
        if !is_in_string && matches!(first, b'-' | b'0'..=b'9') {
            len = text.iter().take_while(|byte| matches!(byte, b'-' | b'.' | b'0'..=b'9')).count();
            let number = std::str::from_utf8(&text[..len]).unwrap_or_default();
            let digits = number.trim_matches(['-', '.', '0']).bytes().filter(u8::is_ascii_digit).count();
            if digits > DIGITS_MAX && number.parse::<i64>().is_err() && number.parse::<u64>().is_err() {
                return true;
            }
        }
        text = text.get(len..).unwrap_or_default();
    }
    false
}

/// What the node gets for one command.
#[derive(Default)]
pub(super) struct Replayed<'a> {
    pub changes: Vec<Change>,
    /// Keys that may differ from the source's afterwards, and why.
    pub doubts: Vec<(&'a [u8], &'static str)>,
}

/// `name` is that of the command's row, whose arity the words have.
pub(super) fn replay<'a>(dialect: Dialect, name: &str, args: Args<'a>) -> Replayed<'a> {
    let (mut replayed, words) = (Replayed::default(), args.iter().collect::<Vec<_>>());
    let is_rounded = |pair: &[&[u8]]| pair[0].eq_ignore_ascii_case(b"fpha") && !pair[1].eq_ignore_ascii_case(b"fp64");
    if name == "json.set" && words.windows(2).skip(4).any(is_rounded) {
        replayed.doubts.push((words[1], OTHER_MEANING));
    }
    if words.len() < 2 || !dialect.may_be_valkey() && !dialect.may_be_redis_before((8, 8)) {
        replayed.changes.push(Change::of(&words));
    } else if name == "json.mset" && words.len() % 3 == 1 {
        replayed.mset(dialect, &words[1..]);
    } else {
        replayed.command(dialect, if name == "json.forget" { "json.del" } else { name }, words);
    }
    replayed
}

impl<'a> Replayed<'a> {
    /// RedisJSON follows all paths before its first change, and Valkey each in its turn. That is the same unless the paths overlap.
    fn mset(&mut self, dialect: Dialect, triples: &[&'a [u8]]) {
        triples.chunks(3).for_each(|triple| self.command(dialect, "json.set", [&[&b"JSON.SET"[..]], triple].concat()));
        let place = |path| {
            let path = path::spelled(path).filter(|path| !path.contains(['[', '*']) && !path.contains(".."));
            path.map_or(String::new(), |path| path + ".")
        };
        let mut places: Vec<_> = triples.chunks(3).map(|triple| (triple[0], place(triple[1]))).collect();
        places.sort();
        let overlaps = places.windows(2).filter(|pair| pair[0].0 == pair[1].0 && pair[1].1.starts_with(&pair[0].1));
        self.doubts.extend(overlaps.filter(|_| dialect != Dialect::Valkey).map(|pair| (pair[0].0, OTHER_MEANING)));
    }

    fn command(&mut self, dialect: Dialect, name: &str, mut words: Vec<&'a [u8]>) {
        let key = words[1];
        let given = words.get(2).copied().filter(|_| name != "json.strappend" || words.len() > 3).unwrap_or(b".");
        if dialect.may_be_valkey() && !name.starts_with("json.num") && words.iter().skip(3).any(|value| has_long_number(value)) {
            self.doubts.push((key, ROUNDED));
        }
        let path = path::spelled(given).unwrap_or_default();
        let Some(steps) = path::steps(&path) else {
            // From Redis 8.4 on, only filters, escapes and repeated matches differ.
            let may_differ =
                dialect.may_be_valkey() || dialect.may_be_redis_before((8, 4)) || given.iter().any(|byte| b"?\\,".contains(byte));
            self.doubts.extend(may_differ.then_some((key, OTHER_MEANING)));
            return self.changes.push(Change::of(&words));
        };
        let mut checks = Checks::default();
        if dialect.may_be_valkey() {
            checks.for_valkey(name, &path, &steps);
        }
        if dialect.may_be_redis_before((8, 4)) {
            checks.for_earlier_redis(name, &path, &steps);
        }
        self.changes.extend((!checks.0.is_empty()).then(|| checks.of(key)));
        let is_negative = |index: &[u8]| parse_i64(index).is_some_and(|index| index < 0);
        match (name, &mut words[..], dialect) {
            // Valkey does not count these indexes from the end.
            ("json.arrtrim", [.., start, stop], Dialect::Valkey) if is_negative(stop) => *start = b"4294967296",
            ("json.arrtrim", [.., start, _], Dialect::Valkey) if is_negative(start) => *start = b"0",
            ("json.arrtrim", [.., start, stop], Dialect::Unknown) if is_negative(start) || is_negative(stop) => {
                self.doubts.push((key, OTHER_MEANING));
            }
            ("json.del", _, Dialect::Valkey | Dialect::Redis(..8, _)) if steps.len() == 1 => {
                let in_root = if let Step::Deep(name) = steps[0].1 { format!("$.{name}") } else { path.clone() };
                let script = Change::of(&[b"EVAL", DELETE.as_bytes(), b"1", key, path.as_bytes(), in_root.as_bytes()]);
                return self.changes.push(script.vouching_for(key));
            }
            _ => {}
        }
        self.changes.push(Change::of(&words));
        // Valkey multiplies in doubles. Where a sum leaves 64 signed bits, the node refuses it, except in an array.
        let is_member = matches!(steps.last(), Some((_, Step::Name)));
        if name == "json.nummultby" && dialect.may_be_valkey() || name.starts_with("json.num") && !is_member {
            self.changes.push(Checks::default().add("exact", &path, "").of(key));
        } else if name == "json.del" && dialect == Dialect::Unknown && steps.len() == 1 {
            self.changes.push(Checks::default().of(key));
        }
    }
}

/// The arguments of `CHECK`. Without any, it checks that the document exists.
#[derive(Default)]
struct Checks(Vec<String>);

impl Checks {
    fn add(&mut self, check: &str, path: &str, argument: &str) -> &mut Checks {
        self.0.extend([check, path, argument].map(str::to_owned));
        self
    }

    fn of(&self, key: &[u8]) -> Change {
        let words = [&b"EVAL"[..], CHECK.as_bytes(), b"1", key].into_iter().chain(self.0.iter().map(String::as_bytes));
        Change::of(&words.collect::<Vec<_>>()).vouching_for(key)
    }

    fn for_valkey(&mut self, name: &str, path: &str, steps: &[(&str, Step<'_>)]) {
        for (before, step) in steps {
            match step {
                Step::Name | Step::Index(-1..) => {}
                // An index before the first element matches nothing.
                Step::Index(index) => _ = self.add("as_long", before, &index.unsigned_abs().to_string()),
                Step::All => _ = self.add("types", before, "object array"),
                Step::Elements => _ = self.add("types", before, "array"),
                Step::Deep(name) => _ = self.add("types", &format!("{path}..{name}"), ""),
                // A filter tests an object itself. `!=` does not hold for a value that is missing or of another type.
                Step::Filter(comparisons) => {
                    self.add("types", before, "array");
                    for comparison in comparisons.iter().filter(|comparison| comparison.operator == "!=") {
                        let values = format!("{before}[*]{}", comparison.member);
                        self.add("types", &values, comparison.types).add("as_many", &values, &format!("{before}[*]"));
                    }
                }
            }
        }
        let is_open = steps.iter().any(|(_, step)| !matches!(step, Step::Name | Step::Index(_)));
        match (name, steps.last()) {
            // It adds the member to each object that lacks it.
            ("json.set", Some((parent, Step::Name))) if is_open => _ = self.add("as_many", path, parent),
            // It clears strings and booleans, too.
            ("json.clear", _) => _ = self.add("types", path, "object array integer number null"),
            _ => {}
        }
    }

    fn for_earlier_redis(&mut self, name: &str, path: &str, steps: &[(&str, Step<'_>)]) {
        for (before, step) in steps {
            match step {
                // A filter changes no member of an object, and tests a scalar itself.
                Step::Filter(_) => _ = self.add("types", before, "array"),
                // Matches inside other matches are changed in another order.
                Step::Deep(name) => _ = self.add("types", &format!("{path}..{name}"), ""),
                _ => {}
            }
        }
        // These commands pass over a match whose name or index begins with that of another match, as 10 does with 1.
        match steps.last().filter(|_| matches!(name, "json.del" | "json.set")) {
            Some((parent, Step::All | Step::Elements | Step::Filter(_))) => _ = self.add("no_prefix", path, parent),
            Some((_, Step::Deep(name))) => _ = self.add("no_longer_name", path, name),
            _ => {}
        }
    }
}

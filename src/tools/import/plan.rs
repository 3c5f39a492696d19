//! How a key is cut into commands: those that read it, those that write it, and those that tell whether two servers hold the same. Pure.
//!
//! The elements of a collection are a flat list of words in the order in which the command that adds them takes them: members, values,
//! field and value, score and member. Entries of a stream are `Reply::Array`s of an id and its fields and have functions of their own.

use ringkv_base::limits::{ELEMENT_BYTES_MAX, ELEMENT_VALUE_BYTES_MAX, STRING_BYTES_MAX};
use ringkv_command::migrate::piece::{ITEM_BYTES_MAX, Item};
use ringkv_wire::number::parse_f64;
use ringkv_wire::reply::{Batch, Reply};

/// Keys and pages up to about this size go in one piece. Either server handles that much in a millisecond or two.
pub(crate) const PIECE_BYTES: usize = 1024 * 1024;
/// Elements of one command.
pub(crate) const PIECE_ELEMENTS: usize = 512;

/// Elements, as the head of this file describes them.
pub(crate) type Words = Vec<Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Kind {
    String,
    List,
    Set,
    Hash,
    SortedSet,
    Stream,
    Json,
}

impl Kind {
    pub(crate) const ALL: [Kind; 7] = [Kind::String, Kind::List, Kind::Set, Kind::Hash, Kind::SortedSet, Kind::Stream, Kind::Json];

    /// From the answer to TYPE.
    pub(crate) fn of(name: &[u8]) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.name().as_bytes() == name)
    }

    fn name(self) -> &'static str {
        ["string", "list", "set", "hash", "zset", "stream", "ReJSON-RL"][self as usize]
    }

    /// For people, in the plural.
    pub(crate) fn plural(self) -> &'static str {
        ["strings", "lists", "sets", "hashes", "sorted sets", "streams", "JSON documents"][self as usize]
    }

    /// The command that gives its length. A document counts as one element.
    pub(crate) fn length(self) -> &'static [u8] {
        [&b"STRLEN"[..], b"LLEN", b"SCARD", b"HLEN", b"ZCARD", b"XLEN", b"EXISTS"][self as usize]
    }

    /// The command that adds elements.
    fn adds(self) -> &'static [u8] {
        [&b"SET"[..], b"RPUSH", b"SADD", b"HSET", b"ZADD", b"XADD", b"JSON.SET"][self as usize]
    }

    /// The longest word that a node takes.
    pub(crate) fn bytes_max(self) -> usize {
        match self {
            Kind::String => STRING_BYTES_MAX,
            Kind::Stream | Kind::Json => ITEM_BYTES_MAX,
            Kind::List | Kind::Hash => ELEMENT_VALUE_BYTES_MAX,
            Kind::Set | Kind::SortedSet => ELEMENT_BYTES_MAX,
        }
    }

    /// Words of an element.
    pub(crate) fn step(self) -> usize {
        if matches!(self, Kind::Hash | Kind::SortedSet) { 2 } else { 1 }
    }

    /// The word of an element that names it.
    fn name_at(self) -> usize {
        usize::from(self == Kind::SortedSet)
    }
}

/// What a server says of the elements of a collection, or the value of a string.
///
/// # Errors
/// An element is too long for a node, or the answer is none for this kind.
pub(crate) fn elements(kind: Kind, reply: Reply) -> Result<Words, String> {
    let replies = match reply {
        Reply::Array(replies) => replies,
        single => vec![single],
    };
    let most = kind.bytes_max();
    let word = |reply: Reply| match reply {
        Reply::Bulk(word) if word.len() <= most => Ok(word),
        Reply::Bulk(word) => Err(too_long(kind, word.len() as u64)),
        Reply::Long { len, .. } => Err(too_long(kind, len)),
        _ => Err("the source gave no sense".to_owned()),
    };
    let mut words = replies.into_iter().map(word).collect::<Result<Vec<_>, _>>()?;
    if !words.len().is_multiple_of(kind.step()) {
        return Err("the source gave no sense".to_owned());
    }
    if kind == Kind::SortedSet {
        // Servers answer with member and score, and are told score and member.
        words.as_chunks_mut::<2>().0.iter_mut().for_each(|pair| pair.swap(0, 1));
    }
    Ok(words)
}

/// Why a node would not take a value or an element of so many bytes.
pub(crate) fn too_long(kind: Kind, len: u64) -> String {
    match kind {
        Kind::String => format!("its value has {len} bytes, and a node takes {STRING_BYTES_MAX}"),
        Kind::Json => format!("its text has {len} bytes, which is more than a node takes"),
        _ => format!("an element has {len} bytes, and a node takes {}", kind.bytes_max()),
    }
}

/// Reads a small collection, or a string, at once.
pub(crate) fn read_whole(batch: &mut Batch, kind: Kind, key: &[u8]) {
    match kind {
        Kind::String => batch.add(&[b"GET", key]),
        Kind::List => batch.add(&[b"LRANGE", key, b"0", b"-1"]),
        Kind::Set => batch.add(&[b"SMEMBERS", key]),
        Kind::Hash => batch.add(&[b"HGETALL", key]),
        Kind::SortedSet => batch.add(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]),
        Kind::Stream => batch.add(&[b"XRANGE", key, b"-", b"+"]),
        Kind::Json => batch.add(&[b"JSON.GET", key]),
    }
}

/// Reads a page of a large one. `cursor` is what the last page told (`after_page`), at first `0`.
pub(crate) fn read_page(batch: &mut Batch, kind: Kind, key: &[u8], cursor: &[u8], count: usize) {
    let count_text = count.to_string();
    let scan = |name: &[u8], batch: &mut Batch| batch.add(&[name, key, cursor, b"COUNT", count_text.as_bytes()]);
    match kind {
        Kind::Set => scan(b"SSCAN", batch),
        Kind::Hash => scan(b"HSCAN", batch),
        Kind::SortedSet => scan(b"ZSCAN", batch),
        _ => {
            let start = std::str::from_utf8(cursor).ok().and_then(|text| text.parse().ok()).unwrap_or(0_usize);
            batch.add(&[b"LRANGE", key, cursor, (start + count - 1).to_string().as_bytes()]);
        }
    }
}

/// The elements of a page, and the cursor of the next one; none: that was the last.
///
/// # Errors
/// As `elements`.
pub(crate) fn after_page(kind: Kind, cursor: &[u8], reply: Reply) -> Result<(Words, Option<Vec<u8>>), String> {
    if kind == Kind::List {
        let words = elements(kind, reply)?;
        let start = std::str::from_utf8(cursor).ok().and_then(|text| text.parse().ok()).unwrap_or(0_usize);
        let next = (!words.is_empty()).then(|| (start + words.len()).to_string().into_bytes());
        return Ok((words, next));
    }
    let Reply::Array(parts) = reply else { return Err("the source gave no sense".to_owned()) };
    let Ok([Reply::Bulk(next), page]) = <[Reply; 2]>::try_from(parts) else { return Err("the source gave no sense".to_owned()) };
    Ok((elements(kind, page)?, (next != b"0").then_some(next)))
}

/// Cuts elements into parts that one command each may add.
pub(crate) fn cut(kind: Kind, words: &[Vec<u8>]) -> Vec<&[Vec<u8>]> {
    let (mut parts, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (at, element) in words.chunks(kind.step()).enumerate() {
        let (here, more) = (at * kind.step(), element.iter().map(Vec::len).sum::<usize>());
        if here > start && (bytes + more > PIECE_BYTES || here - start >= PIECE_ELEMENTS * kind.step()) {
            parts.push(&words[start..here]);
            (start, bytes) = (here, 0);
        }
        bytes += more;
    }
    if start < words.len() {
        parts.push(&words[start..]);
    }
    parts
}

/// Elements of a large collection as a piece for `RESTORE-PIECE`. `times` has the deadlines of a hash's fields, or is empty.
///
/// # Errors
/// A score is no number.
pub(crate) fn piece(kind: Kind, words: &[Vec<u8>], times: &[u64]) -> Result<Vec<u8>, String> {
    let mut piece = Vec::new();
    for (at, element) in words.chunks_exact(kind.step()).enumerate() {
        let item = match kind {
            Kind::Hash => Item::Field { name: &element[0], value: &element[1], deadline_ms: times.get(at).copied().unwrap_or(0) },
            Kind::SortedSet => Item::Scored { score: parse_f64(&element[0]).ok_or("the source gave no sense")?, member: &element[1] },
            Kind::Set => Item::SetMember(&element[0]),
            _ => Item::ListValue(&element[0]),
        };
        item.put(&mut piece);
    }
    Ok(piece)
}

/// Adds elements to a collection.
fn add(batch: &mut Batch, kind: Kind, key: &[u8], words: &[Vec<u8>]) {
    let path = (kind == Kind::Json).then_some(b"$");
    batch.begin(2 + path.iter().len() + words.len());
    batch.word(kind.adds());
    batch.word(key);
    path.iter().for_each(|path| batch.word(*path));
    words.iter().for_each(|word| batch.word(word));
}

/// When fields of a hash expire: those of one deadline together, as far as one command takes them.
pub(crate) type Times = Vec<(u64, Words)>;

/// From fields and their deadlines (0: never).
pub(crate) fn times_of(fields: impl Iterator<Item = (Vec<u8>, u64)>) -> Times {
    let mut timed: Vec<(u64, Vec<u8>)> = fields.filter(|(_, at_ms)| *at_ms != 0).map(|(field, at_ms)| (at_ms, field)).collect();
    timed.sort();
    let mut times = Times::new();
    for (at_ms, field) in timed {
        match times.last_mut() {
            Some((last_ms, fields)) if *last_ms == at_ms && fields.len() < PIECE_ELEMENTS => fields.push(field),
            _ => times.push((at_ms, vec![field])),
        }
    }
    times
}

/// Gives fields of a hash their deadlines.
fn expire_fields(batch: &mut Batch, key: &[u8], times: &Times) {
    for (at_ms, fields) in times {
        let (at_ms, count) = (at_ms.to_string(), fields.len().to_string());
        let head = [&b"HPEXPIREAT"[..], key, at_ms.as_bytes(), b"FIELDS", count.as_bytes()];
        batch.add(&head.into_iter().chain(fields.iter().map(|field| &field[..])).collect::<Vec<_>>());
    }
}

/// Asks when the fields among these words expire.
pub(crate) fn ask_times(batch: &mut Batch, key: &[u8], words: &[Vec<u8>]) {
    let count = (words.len() / 2).to_string();
    let head = [&b"HPEXPIRETIME"[..], key, b"FIELDS", count.as_bytes()];
    batch.add(&head.into_iter().chain(words.iter().step_by(2).map(|field| &field[..])).collect::<Vec<_>>());
}

/// What was answered to that, for each field; none: it has gone since.
///
/// # Errors
/// It is no such answer.
pub(crate) fn told_times(words: &[Vec<u8>], reply: &Reply) -> Result<Vec<Option<u64>>, String> {
    match reply {
        Reply::Array(times) if times.len() == words.len() / 2 => times
            .iter()
            .map(|time| match time {
                Reply::Int(-2) => Ok(None),
                Reply::Int(at_ms) => Ok(Some(u64::try_from(*at_ms).unwrap_or(0))),
                _ => Err("the source gave no sense".to_owned()),
            })
            .collect(),
        _ => Err("the source gave no sense".to_owned()),
    }
}

/// Writes a whole key in one step, over whatever is there. `deadline_ms`: when it expires; 0: never.
///
/// A client sees the old value or the new one. `words` fit into one command.
pub(crate) fn write_whole(batch: &mut Batch, kind: Kind, key: &[u8], (words, times): (&[Vec<u8>], &Times), deadline_ms: u64) {
    let deadline = deadline_ms.to_string();
    if kind == Kind::String {
        let value = words.first().map_or(&b""[..], |value| value);
        match deadline_ms {
            0 => batch.add(&[b"SET", key, value]),
            _ => batch.add(&[b"SET", key, value, b"PXAT", deadline.as_bytes()]),
        }
        return;
    }
    batch.add(&[b"MULTI"]);
    batch.add(&[b"DEL", key]);
    add(batch, kind, key, words);
    expire_fields(batch, key, times);
    if deadline_ms != 0 {
        batch.add(&[b"PEXPIREAT", key, deadline.as_bytes()]);
    }
    batch.add(&[b"EXEC"]);
}

/// How many replies `write_whole` has.
pub(crate) fn replies_of_write(kind: Kind, times: &Times, deadline_ms: u64) -> usize {
    if kind == Kind::String { 1 } else { 4 + times.len() + usize::from(deadline_ms != 0) }
}

/// Asks a node for the same elements, the first of which is number `start` of its list. `is_same` looks at the answer.
pub(crate) fn compare(batch: &mut Batch, kind: Kind, key: &[u8], start: usize, words: &[Vec<u8>]) {
    let name = match kind {
        Kind::String | Kind::Stream | Kind::Json => return read_whole(batch, kind, key),
        Kind::List => {
            let last = start + words.len().max(1) - 1;
            return batch.add(&[b"LRANGE", key, start.to_string().as_bytes(), last.to_string().as_bytes()]);
        }
        Kind::Set => b"SMISMEMBER",
        Kind::Hash => &b"HMGET"[..],
        Kind::SortedSet => b"ZMSCORE",
    };
    batch.begin(2 + words.len() / kind.step());
    batch.word(name);
    batch.word(key);
    words.chunks_exact(kind.step()).for_each(|element| batch.word(&element[kind.name_at()]));
}

/// Whether a node has these elements, as it answered to `compare`. It may have others, too: the lengths tell.
pub(crate) fn is_same(kind: Kind, words: &[Vec<u8>], reply: &Reply) -> bool {
    let is = |reply: &Reply, word: &[u8]| matches!(reply, Reply::Bulk(found) if found == word);
    let score = |text: &[u8]| parse_f64(text).map(f64::to_bits);
    match (kind, reply) {
        (Kind::String | Kind::Json, reply) => words.first().is_some_and(|value| is(reply, value)),
        (_, Reply::Array(found)) if found.len() == words.len() / kind.step() => {
            let mut pairs = words.chunks_exact(kind.step()).zip(found);
            match kind {
                Kind::Set => found.iter().all(|reply| *reply == Reply::Int(1)),
                Kind::Hash => pairs.all(|(element, reply)| is(reply, &element[1])),
                Kind::SortedSet => pairs.all(|(element, reply)| match reply {
                    Reply::Bulk(text) => score(text).is_some() && score(text) == score(&element[0]),
                    _ => false,
                }),
                _ => pairs.all(|(element, reply)| is(reply, &element[0])),
            }
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::resp::RequestReader;

    fn typed(write: impl FnOnce(&mut Batch)) -> Vec<String> {
        let mut batch = Batch::default();
        write(&mut batch);
        let mut reader = RequestReader::new(1 << 26);
        reader.feed(&batch.bytes);
        let mut lines = Vec::new();
        while let Some(args) = reader.next_request().unwrap() {
            lines.push(args.iter().map(|word| word.escape_ascii().to_string()).collect::<Vec<_>>().join(" "));
        }
        assert_eq!(lines.len(), batch.count);
        lines
    }

    fn words(text: &str) -> Vec<Vec<u8>> {
        text.split(' ').map(|word| word.as_bytes().to_vec()).collect()
    }

    fn bulks(text: &str) -> Reply {
        words(text).into_iter().map(Reply::Bulk).collect()
    }

    #[test]
    fn a_key_is_replaced_in_one_step_with_its_deadline() {
        let none = Times::new();
        assert_eq!(typed(|batch| write_whole(batch, Kind::String, b"k", (&words("v"), &none), 0)), ["SET k v"]);
        assert_eq!(typed(|batch| write_whole(batch, Kind::String, b"k", (&[], &none), 7)), ["SET k  PXAT 7"]);
        let times = times_of([(b"f".to_vec(), 9), (b"g".to_vec(), 0), (b"h".to_vec(), 9)].into_iter());
        let hash = typed(|batch| write_whole(batch, Kind::Hash, b"k", (&words("f v"), &times), 7));
        assert_eq!(hash, ["MULTI", "DEL k", "HSET k f v", "HPEXPIREAT k 9 FIELDS 2 f h", "PEXPIREAT k 7", "EXEC"]);
        assert_eq!(hash.len(), replies_of_write(Kind::Hash, &times, 7));
        for (kind, deadline_ms) in Kind::ALL.into_iter().flat_map(|kind| [(kind, 0), (kind, 7)]) {
            let lines = typed(|batch| write_whole(batch, kind, b"k", (&words("a b"), &none), deadline_ms));
            assert_eq!(lines.len(), replies_of_write(kind, &none, deadline_ms));
        }
    }

    #[test]
    fn pages_follow_each_other_until_the_last() {
        assert_eq!(typed(|batch| read_page(batch, Kind::Hash, b"k", b"17", 100)), ["HSCAN k 17 COUNT 100"]);
        assert_eq!(typed(|batch| read_page(batch, Kind::List, b"k", b"200", 100)), ["LRANGE k 200 299"]);
        assert_eq!(after_page(Kind::List, b"200", bulks("a b")), Ok((words("a b"), Some(b"202".to_vec()))));
        assert_eq!(after_page(Kind::List, b"202", Reply::Array(Vec::new())), Ok((Vec::new(), None)));
        let page = |cursor: &[u8]| Reply::Array(vec![Reply::Bulk(cursor.to_vec()), bulks("m 1.5")]);
        assert_eq!(after_page(Kind::SortedSet, b"0", page(b"9")), Ok((words("1.5 m"), Some(b"9".to_vec()))));
        assert_eq!(after_page(Kind::SortedSet, b"9", page(b"0")), Ok((words("1.5 m"), None)));
        assert!(after_page(Kind::Hash, b"0", Reply::Int(1)).is_err() && after_page(Kind::Hash, b"0", bulks("a")).is_err());
    }

    #[test]
    fn elements_are_cut_by_count_and_by_size_and_never_between_field_and_value() {
        let small = vec![b"x".to_vec(); 2 * PIECE_ELEMENTS + 2];
        assert_eq!(cut(Kind::List, &small).iter().map(|part| part.len()).collect::<Vec<_>>(), [512, 512, 2]);
        assert_eq!(cut(Kind::Hash, &small).iter().map(|part| part.len()).collect::<Vec<_>>(), [1024, 2]);
        let large = vec![vec![0; PIECE_BYTES]; 4];
        assert_eq!((cut(Kind::Set, &large).len(), cut(Kind::Hash, &large).len(), cut(Kind::Set, &[]).len()), (4, 2, 0));
    }

    #[test]
    fn what_a_node_would_refuse_is_named_before() {
        let long = |len| Reply::Array(vec![Reply::Long { head: Vec::new(), len }]);
        assert!(elements(Kind::Set, long(5_000_000)).unwrap_err().contains("an element has 5000000 bytes"));
        assert!(elements(Kind::String, Reply::Long { head: Vec::new(), len: 1 << 29 }).unwrap_err().contains("536870912"));
        assert!(elements(Kind::Hash, bulks("f v f")).is_err() && elements(Kind::String, Reply::Null).is_err());
    }

    #[test]
    fn the_same_elements_are_known_again_in_any_order() {
        assert_eq!(typed(|batch| compare(batch, Kind::Hash, b"k", 0, &words("f 1 g 2"))), ["HMGET k f g"]);
        assert_eq!(typed(|batch| compare(batch, Kind::SortedSet, b"k", 0, &words("1 m"))), ["ZMSCORE k m"]);
        assert_eq!(typed(|batch| compare(batch, Kind::List, b"k", 5, &words("a b"))), ["LRANGE k 5 6"]);
        assert!(is_same(Kind::Hash, &words("f 1 g 2"), &bulks("1 2")) && !is_same(Kind::Hash, &words("f 1 g 2"), &bulks("1 3")));
        assert!(is_same(Kind::SortedSet, &words("1e3 m"), &bulks("1000")) && !is_same(Kind::SortedSet, &words("1 m"), &bulks("2")));
        let there = |answers: &[i64]| answers.iter().copied().map(Reply::Int).collect::<Reply>();
        assert!(is_same(Kind::Set, &words("a b"), &there(&[1, 1])) && !is_same(Kind::Set, &words("a b"), &there(&[1, 0])));
        assert!(is_same(Kind::List, &words("a b"), &bulks("a b")) && !is_same(Kind::List, &words("a b"), &bulks("a")));
        assert!(is_same(Kind::String, &words("a"), &Reply::Bulk(b"a".into())) && !is_same(Kind::String, &words("a"), &Reply::Null));
    }
}

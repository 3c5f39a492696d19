//! What the change feed records for each command. `mirror` replays all of it.

use super::Memory;
use super::extremes::{FORMS, forms, pure};
use super::mirror::{replay_row, shown};
use crate::blocking::{record_consumers, return_members, return_to_back, return_to_front};
use crate::db::{CommandError, Db, Done, Space};
use crate::effects::{Mode, READONLY};
use crate::hashes::field_expiry::remove_expired;
use crate::migrate::piece::Item;
use crate::table::words::{WORDS, row_of};
use crate::table::{Command, Flag, TABLE};
use ringkv_base::prng::Prng;
use ringkv_feed::change::{Found, changes_of};
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::collections::BTreeSet;

type Line = Vec<Vec<u8>>;

/// Writing commands that need a node. Each records its own effect, or runs a command that does. Test a new one in
/// `tests/program/redis/effects.rs`.
const RECORDED_BY_NODE: &str = "flushall flushdb function|delete function|flush function|load function|restore migrate move swapdb";

/// `~` within a word stands for a space.
fn line(text: &str) -> Line {
    text.split(' ').map(|word| if word == "~" { word.into() } else { word.replace('~', " ").into_bytes() }).collect()
}

fn args_of(line: &Line) -> OwnedArgs {
    line.iter().map(Vec::as_slice).collect()
}

fn call(db: &mut Db<'_>, line: &Line) -> Done {
    let (command, left_out) = row_of(args_of(line).args()).filter(|row| row.takes(line.len())).and_then(pure).ok_or("ERR not here")?;
    let args: OwnedArgs = line.iter().enumerate().filter(|(at, _)| Some(*at) != left_out).map(|(_, word)| &word[..]).collect();
    db.run(command, args.args(), &mut Answer { out: &mut Vec::new(), is_resp3: false })
}

impl Memory {
    /// Runs a transaction, and returns its effects or its error.
    fn effects_as(&mut self, mode: Mode, lines: &[Line]) -> String {
        let done = self.run_as(Some(mode), self.looks as u64, |db| Ok(lines.iter().map(|line| call(db, line)).fold(Ok(()), Result::and)));
        self.check_mirror();
        if let Ok(Err(CommandError::Reply(text))) = done { text.into_owned() } else { shown(&self.mirror.row) }
    }

    fn effects(&mut self, text: &str) -> String {
        self.effects_as(Mode::Source, &Vec::from_iter(text.split("; ").map(line)))
    }

    /// The same for a command of the node.
    fn effects_of(&mut self, mode: Mode, command: Command, text: &str) -> String {
        let args = args_of(&line(text));
        self.run_as(Some(mode), 1, |db| db.run(command, args.args(), &mut Answer { out: &mut Vec::new(), is_resp3: false })).unwrap();
        self.check_mirror();
        shown(&self.mirror.row)
    }
}

fn setup() -> Vec<Line> {
    let more = ["set timed 1 px 50", "hsetex fields px 50 fields 2 a 1 b 2"];
    FORMS.lines().filter_map(|line| line.strip_prefix("= ")).chain(more).map(line).collect()
}

fn prepared() -> Memory {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    memory.effects_as(Mode::Source, &setup());
    memory.reply(&[b"set", b"staged", &piece()]);
    memory
}

fn piece() -> Vec<u8> {
    let mut piece = Vec::new();
    Item::ListValue(b"value").put(&mut piece);
    piece
}

/// The shared forms, and more for the commands that write nothing in those.
fn writing_forms() -> Vec<Line> {
    let more = "persist timed; hpersist fields fields 1 a; restore-staged list 40 staged; memcached-set str set~str~5~9~1 x\r\n; \
                memcached-set str append~str~0~0~1 x\r\n; setnx new 1; msetnx new 1 newer 2; renamenx str new; hsetnx hash new 1; \
                hexpireat hash 2 fields 1 a; hpexpire hash 20 fields 1 a; native-put str 1 30 any; zdiffstore new 1 zset";
    let payload = prepared().dumped("zset");
    let with = |text: &str, last: &[u8]| [line(text), vec![last.to_vec()]].concat();
    let restores = ["restore new 40", "restore-asking new 0"].map(|text| with(text, &payload));
    let pieces = ["restore-keys list 0", "restore-piece list 40"].map(|text| with(text, &piece()));
    let all = forms().into_iter().chain(more.split("; ").map(line)).chain(restores).chain(pieces);
    all.filter(|form| row_of(args_of(form).args()).is_some_and(|row| row.is_write && pure(row).is_some())).collect()
}

#[test]
fn every_writing_command_of_the_table_is_recorded_and_replayed() {
    let mut missing: BTreeSet<&str> = TABLE.iter().chain(WORDS).filter(|row| row.is_write).map(|row| row.name).collect();
    for form in writing_forms() {
        let mut memory = prepared();
        let said = memory.effects_as(Mode::Source, std::slice::from_ref(&form));
        assert!(!said.contains("change feed"), "{}: {said}", form[0].escape_ascii());
        if !memory.mirror.row.is_empty() {
            missing.remove(row_of(args_of(&form).args()).unwrap().name);
        }
    }
    let mut memory = prepared();
    let mut stream = memory.run(1, |db| crate::streams::stream::Stream::open(db, b"stream")).unwrap().unwrap().0;
    stream.last = Default::default();
    memory.run_as(Some(Mode::Silent), 1, |db| stream.save(db, b"stream", 0).and_then(|()| mend(db))).unwrap();
    assert_eq!((shown(&memory.mirror.row), missing.remove("mend-key")), ("MEND-KEY stream".to_owned(), true));
    assert_eq!(Vec::from_iter(missing).join(" "), RECORDED_BY_NODE, "each writing command needs a form in which it writes");
}

fn mend(db: &mut Db<'_>) -> Done {
    db.writes.recorder.as_mut().unwrap().mode = Mode::Source;
    call(db, &line("mend-key stream"))
}

#[test]
fn random_transactions_replay_to_equal_data_while_keys_and_fields_expire() {
    let (forms, setup) = (writing_forms(), setup());
    for seed in 0..8 {
        let (mut memory, mut prng) = (Memory { keeps_heads: seed % 2 == 0, ..prepared() }, Prng::new(seed));
        for _ in 0..500 {
            let lines = Vec::from_iter((0..=prng.below(3)).map(|_| {
                let key = String::from_utf8(prng.pick(&setup).unwrap()[1].clone()).unwrap();
                let mut form = prng.pick(&forms).unwrap().clone();
                match prng.below(10) {
                    0 => form = line(&format!("pexpire {key} {}", prng.below(40))),
                    1 => form = line(&format!("hsetex {key} px {} fields 1 {} 1", prng.below(40), ["a", "b"][prng.below(2) as usize])),
                    2 => form[1] = key.into_bytes(),
                    3..6 => form = prng.pick(&setup).unwrap().clone(),
                    _ => {}
                }
                form
            }));
            assert!(!memory.effects_as(Mode::Source, &lines).contains("change feed"));
            // A command that has waited for the disk runs at an earlier time than the one before it.
            memory.passed_ms = (memory.passed_ms + prng.below(9)).saturating_sub(3);
            let due = memory.rows.keys().find(|(space, _)| *space == Space::Times as u8).and_then(|(_, row)| row.split_first_chunk());
            if let Some((at_ms, key)) = due.map(|(time, key)| (u64::from_be_bytes(*time), key.escape_ascii().to_string()))
                && memory.is_over(at_ms)
                && prng.one_in(8)
            {
                memory.effects_of(Mode::Upkeep, remove_expired, &format!("expired {key} {at_ms}"));
            }
        }
    }
}

#[test]
fn effects_are_plain_commands() {
    let cases = [
        ("set str new nx; get str; sadd set a; del none; lmove none list left left", ""),
        ("set k v ex 2 get; incr timed; getdel str", "SET k v PXAT 3000; SET timed 2 PXAT 1050; DEL str"),
        ("mset a 1 b 2; unlink a none list", "SET a 1; SET b 2; DEL a; DEL list"),
        ("expire hash 1 nx; getex timed persist; expire set 0", "PEXPIREAT hash 2000; PERSIST timed; DEL set"),
        ("append str !; setbit str 99999 1; pfadd hll z", "APPEND str !; SETBIT str 99999 1; PFADD hll z"),
        ("native-put k v 5 absent; native-update k 0 any", "SET k v PXAT 1005; PERSIST k"),
        ("memcached-set k set~k~7~0~1 v\r\n", r"SET k \xffmemc\xfe\x00\x01\x07\x00\x00\x00\x00v"),
        ("memcached-set str append~str~0~0~1 !\r\n", "APPEND str !"),
        ("sadd one x; spop one", "SADD one x; SREM one x"),
        ("sort nums store k", "DEL k; RPUSH k 1 2 3"),
        ("georadius geo 15 37 100 km store k", "DEL k; ZADD k 3479447370796909 catania"),
        ("blpop none list 0; blmpop 0 1 nums right count 9; bzpopmax zset 0", "LPOP list; RPOP nums 3; ZPOPMAX zset"),
        ("blmove list k left right 0; brpoplpush list k 0", "LMOVE list k left right; RPOPLPUSH list k"),
        ("hexpire hash 1 fields 1 a; hgetex hash ex 2 fields 1 b", "HPEXPIREAT hash 2000 fields 1 a; HGETEX hash PXAT 3000 FIELDS 1 b"),
        ("xadd stream maxlen ~ 1 limit 1 * f v; xtrim stream minid ~ 4", "XADD stream MAXLEN = 3 1000-0 f v; XTRIM stream MAXLEN = 1"),
        ("xadd k idmp p m * f v; xadd k idmp p m * f v", "XADD k IDMP p m REPLAYED 1000-0 f v; XADD k IDMP p m REPLAYED * f v"),
        ("xreadgroup group group bob block 5 streams stream >", "XREADGROUP group group bob streams stream >"),
    ];
    for (text, expected) in cases {
        assert_eq!(prepared().effects(text), expected);
    }
}

#[test]
fn the_commands_of_the_node_record_what_clients_can_see() {
    let mut memory = Memory { passed_ms: 100, ..prepared() };
    let cases: [(Mode, Command, &str, &str); 7] = [
        (Mode::Upkeep, crate::keys::evict, "evict str none", "DEL str"),
        (Mode::Upkeep, remove_expired, "expired fields 1050", "HDEL fields a b; DEL fields"),
        (Mode::Source, return_to_front, "push list x", "LPUSH list x"),
        (Mode::Source, return_to_back, "push list x", "RPUSH list x"),
        (Mode::Source, return_members, "add zset nx 1 x", "ZADD zset nx 1 x"),
        (Mode::Source, record_consumers, "consumers stream group ann 1070", "XGROUP CREATECONSUMER stream group ann"),
        (Mode::Source, record_consumers, "consumers stream group bob ", "XGROUP CREATECONSUMER stream group bob"),
    ];
    for (mode, command, text, expected) in cases {
        assert_eq!(memory.effects_of(mode, command, text), expected);
    }
}

#[test]
fn a_mirror_refuses_every_write_and_its_reads_store_nothing() {
    let mut memory = prepared();
    memory.effects("memcached-update str md~str~I");
    let (rows, refuses) = (memory.rows.clone(), Mode::Refuses(READONLY));
    memory.passed_ms = 100;
    for form in writing_forms().into_iter().chain(["del none", "llen fields", "pfcount hll", "memcached-get str mg~str~v"].map(line)) {
        let is_refused = row_of(args_of(&form).args()).unwrap().has_flag(Flag::Write);
        assert_eq!(memory.effects_as(refuses, std::slice::from_ref(&form)) == READONLY, is_refused, "{}", form[0].escape_ascii());
    }
    assert!(memory.rows == rows);
}

#[test]
fn a_base_is_loaded_at_its_own_time_and_only_by_a_restore() {
    let (mut memory, loading) = (Memory { is_warm: true, ..Memory::default() }, Mode::Loading(100));
    memory.mirror.is_off = true;
    assert_eq!(memory.effects_as(loading, &[line("set k v")]), READONLY);
    let restore = [line("restore-piece ringkv-restore:1 0"), vec![piece()]].concat();
    assert_eq!(memory.effects_as(loading, &[restore, line("pexpireat ringkv-restore:1 500"), line("rename ringkv-restore:1 k")]), "");
    assert_eq!(memory.rows[&(Space::Keys as u8, b"k".to_vec())].1, 500);
}

#[test]
fn replay_removes_what_the_source_missed_and_stops_at_what_it_lacks() {
    let mut memory = prepared();
    // The engine has reclaimed the key, and the next command has an earlier time.
    memory.rows.remove(&(Space::Keys as u8, b"timed".to_vec()));
    assert_eq!(memory.effects("append timed x"), "APPEND timed x");
    memory.effects("sunionstore set 1 2 3 4 5 6 7 8 9 ints 9 set");
    let effect = changes_of(&memory.mirror.row).flat_map(|change| change.effects()).next().unwrap();
    assert_eq!(Vec::from_iter(effect.keys().skip(8)), [(&b"9"[..], Found::Missing), (b"ints", Found::Present), (b"set", Found::Present)]);
    let replayed = Memory::default().run(1, |db| replay_row(db, &memory.mirror.row));
    assert_eq!(replayed, Err("the source had the key \"ints\", which is missing here".into()));
}

#[test]
fn the_row_has_a_bound_of_its_own() {
    let check = |db: &mut Db<'_>| {
        (db.writes.memory_max, db.is_in_script) = (10_000, true);
        call(db, &line(&format!("set k {}", "v".repeat(9_000))))?;
        assert!(!db.writes.is_too_large() && db.writes.memory() > 18_000);
        assert!((0..1_000).any(|_| call(db, &line("incr n")).is_err()) && db.writes.is_too_large());
        db.writes.clear();
        Ok(db.writes.memory())
    };
    assert_eq!(prepared().run_as(Some(Mode::Source), 1, check), Ok(0));
}

//! Every form of every command with words at the ends of what can be said: numbers, ids, ranges, empty and long texts, keys of other
//! types. Nothing panics, each command gives one whole answer, and neither that nor the work for it is larger than the data allows.

use super::{Memory, New};
use crate::db::{CommandError, Db, Writes};
use crate::effects::Mode;
use crate::table::words::row_of;
use crate::table::{CommandSpec, How, TABLE, find};
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_base::prng::Prng;
use ringkv_wire::resp::{Answer, OwnedArgs};

/// A line for each form, and lines that make the keys behind `=`.
pub(super) const FORMS: &str =
    concat!(include_str!("../../../tests/vectors/redis.txt"), include_str!("../../../tests/vectors/modules.txt"));
/// What Redis 7.4.1 answers to them: behind two spaces, and where RESP3 differs, behind `3 `.
const ANSWERS: &str = include_str!("../../../tests/vectors/redis_answers.txt");
const NUMBERS: &str = "0 -0 +0 1 -1 +1 01 2 -2 100 127 128 255 256 -2147483649 -2147483648 2147483647 2147483648 4294967295 4294967296 \
                       536870911 536870912 1000000000 -1000000000 16777215 16777216 134217727 134217728 4503599627370497 \
                       4611686018427387903 -4611686018427387904 -4611686018427387905 9223372036854775806 -9223372036854775807 \
                       9223372036854775807 -9223372036854775808 9223372036854775808 -9223372036854775809 18446744073709551615 \
                       18446744073709551616 170141183460469231731687303715884105728 0x7fffffffffffffff 0x10 1.5 -1.5 .5 5. 1e3 1e308 \
                       -1e308 1e309 1.7976931348623157e308 5e-324 -5e-324 1e-400 1e999999999999 inf -inf +inf infinity nan -nan e . 180 \
                       -180 85.05112878 -85.05112878 90 6372797.560856";
const OTHERS: &str = "- + * # $ > < ( [ (0 (1 (-1 (inf (nan (9223372036854775808 [a (a [ ] ~ = ? \\ [^ *-> *->f 0-0 1-1 -1-1 1- -1 1-1-1 \
                      18446744073709551615-18446744073709551615 (18446744073709551615-18446744073709551615 (0-0 18446744073709551616-0 \
                      1-18446744073709551616 5-* #0 #-1 #9223372036854775807 #134217727 u0 u1 u63 u64 i0 i1 i64 i65 i9223372036854775808 \
                      count limit get a group none stream big_list big_zset big_set big_hash big_stream";
/// Each may come again a million times, where a request says so.
const ANSWER_BYTES_MAX: usize = 64 << 20;
const LOOKS_MAX: usize = 50_000;

fn words() -> Vec<Vec<u8>> {
    let mut words: Vec<Vec<u8>> = [NUMBERS, OTHERS].iter().flat_map(|text| text.split(' ')).map(|word| word.as_bytes().to_vec()).collect();
    words.extend([vec![], vec![0], vec![0xff; 3], b"a\r\n:1\r\n".to_vec(), b" 1".to_vec(), b"1 ".to_vec(), vec![b'9'; 400]]);
    words.extend([vec![b'x'; 40_000], vec![b'*'; 5_000], vec![b'1'; (1 << 20) + 1]]);
    words
}

/// Where a whole answer ends; none: that is no RESP.
fn end_of(text: &[u8], is_resp3: bool) -> Option<usize> {
    let line = text.windows(2).position(|two| two == b"\r\n")?;
    let (sign, head) = text[..line].split_first()?;
    let behind = line + 2;
    let number = || std::str::from_utf8(head).ok()?.parse::<i64>().ok();
    match sign {
        b'+' | b'-' => Some(behind),
        b':' => number().map(|_| behind),
        b'#' if is_resp3 => matches!(head, b"t" | b"f").then_some(behind),
        b'_' if is_resp3 => Some(behind),
        b',' if is_resp3 => std::str::from_utf8(head).ok()?.parse::<f64>().ok().map(|_| behind),
        b'$' | b'*' if number()? == -1 && !is_resp3 => Some(behind),
        b'$' | b'=' => {
            let end = behind + usize::try_from(number()?).ok()?;
            (text.get(end..end + 2)? == b"\r\n").then_some(end + 2)
        }
        b'*' | b'~' | b'%' if *sign == b'*' || is_resp3 => {
            let count = usize::try_from(number()?).ok()? * if *sign == b'%' { 2 } else { 1 };
            (0..count).try_fold(behind, |at, _| Some(at + end_of(text.get(at..)?, is_resp3)?))
        }
        _ => None,
    }
}

fn shown(line: &[Vec<u8>]) -> String {
    line.iter().map(|word| word[..word.len().min(60)].escape_ascii().to_string()).collect::<Vec<_>>().join(" ")
}

/// The commands that need no node, as they are called: some without their time limit.
pub(super) fn pure(row: &CommandSpec) -> Option<(super::super::table::Command, Option<usize>)> {
    match row.how {
        How::Run(run) | How::Between(run) | How::WaitIf(run) | How::Wait(run, 0) => Some((run, None)),
        How::Wait(run, at) => Some((run, Some(at))),
        How::Own(_) | How::Eval => None,
    }
}

/// Runs a command and forgets what it writes, unless `keeps`.
fn try_out(memory: &mut Memory, line: &[Vec<u8>], is_resp3: bool, keeps: bool) {
    let mut whole = OwnedArgs::default();
    line.iter().for_each(|word| whole.push(word));
    let row = row_of(whole.args()).expect("a command");
    let Some((run, left_out)) = pure(row) else { return };
    if !row.takes(line.len()) {
        return;
    }
    let mut args = OwnedArgs::default();
    line.iter().enumerate().filter(|(at, _)| Some(*at) != left_out).for_each(|(_, word)| args.push(word));
    row.key_places(args.args());
    let (mut out, mut writes, mut random) = (Vec::new(), Writes::new(true, 1), Prng::new(1));
    memory.looks = 0;
    writes.recorder.get_or_insert_default().mode = Mode::Source;
    let done = Db::new(memory, &mut writes, &mut random, 1_000_000).run(run, args.args(), &mut Answer { out: &mut out, is_resp3 });
    match done {
        Ok(()) => assert_eq!(end_of(&out, is_resp3), Some(out.len()), "{}: {}", shown(line), out[..out.len().min(200)].escape_ascii()),
        Err(CommandError::Reply(text)) => {
            let is_code = text.split(' ').next().is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_uppercase()));
            // Redis has errors of Bloom filters without a code.
            let is_code = is_code || row.name.starts_with("bf.");
            // It may repeat words of the request.
            let said: usize = line.iter().map(Vec::len).sum();
            assert!(is_code && text.len() <= 4 * said + 1000, "{}: {text}", shown(line));
            assert!(!text.contains("change feed") && !text.contains("database mend"), "{}: {text}", shown(line));
            memory.undo();
            return;
        }
        Err(CommandError::Retry) => unreachable!("all is in memory"),
    }
    assert!(out.len() <= ANSWER_BYTES_MAX, "{} answers {} bytes", shown(line), out.len());
    assert!(memory.looks <= LOOKS_MAX, "{} looks {} times", shown(line), memory.looks);
    assert!(writes.bytes() <= VALUE_BYTES_MAX + (4 << 20), "{} writes {} bytes", shown(line), writes.bytes());
    assert!(row.is_write || writes.is_empty(), "{} writes", shown(line));
    if keeps && writes.bytes() < 1 << 20 {
        memory.edited.clear();
        memory.store(&writes);
        memory.replay(&writes);
    }
    memory.undo();
}

pub(super) fn forms() -> Vec<Vec<Vec<u8>>> {
    let forms = FORMS.lines().filter(|line| !line.starts_with(['#', '=']));
    forms.map(|line| line.split(' ').map(|word| word.as_bytes().to_vec()).collect()).collect()
}

fn prepared() -> Memory {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    for line in FORMS.lines().filter_map(|line| line.strip_prefix("= ")) {
        let answer = memory.ask(line);
        assert!(!answer.starts_with(|sign: char| sign.is_ascii_uppercase()), "{line}: {answer}");
    }
    let many = |each: &dyn Fn(usize) -> String| (0..2_000).map(each).collect::<Vec<_>>().join(" ");
    memory.ask(&format!("rpush big_list {}", many(&|at| format!("value:{at}"))));
    memory.ask(&format!("sadd big_set {}", many(&|at| format!("value:{at}"))));
    memory.ask(&format!("hset big_hash {}", many(&|at| format!("field:{at} {at}"))));
    memory.ask(&format!("zadd big_zset {}", many(&|at| format!("{at} value:{at}"))));
    (1..500).for_each(|at| drop(memory.ask(&format!("xadd big_stream {at}-1 field value:{at}"))));
    memory
}

#[test]
#[ignore = "full tier"]
fn every_command_takes_extreme_words_in_every_place() {
    let (mut memory, words, forms) = (prepared(), words(), forms());
    for row in TABLE.iter().filter(|row| pure(row).is_some()) {
        assert!(forms.iter().any(|form| form[0] == row.name.as_bytes()), "tests/vectors/redis.txt has no line for {}", row.name);
    }
    let mut prng = Prng::new(1);
    for form in &forms {
        try_out(&mut memory, form, false, false);
        try_out(&mut memory, form, true, false);
        for at in 1..form.len() {
            let (before, behind) = form.split_at(at);
            try_out(&mut memory, &[before, &behind[1..]].concat(), false, false);
            try_out(&mut memory, &[before, &behind[..1], behind].concat(), false, false);
            for word in words.iter().filter(|_| prng.one_in(8)) {
                try_out(&mut memory, &[before, std::slice::from_ref(word), &behind[1..]].concat(), word.len() % 2 == 1, false);
            }
        }
    }
}

#[test]
fn keys_that_hold_extremes_take_more_of_them() {
    let (mut words, forms) = (words(), forms());
    words.retain(|word| word.len() < 1 << 20);
    for seed in 0..2 {
        let (mut memory, mut prng) = (prepared(), Prng::new(seed));
        for _ in 0..3_000 {
            let mut line = prng.pick(&forms).expect("some").clone();
            for _ in 0..1 + prng.below(3) {
                let at = 1 + prng.below(line.len() as u64) as usize;
                let word = prng.pick(&words).expect("some").clone();
                if at < line.len() { line[at] = word } else { line.push(word) }
            }
            try_out(&mut memory, &line, prng.one_in(2), true);
        }
        memory.check_nodes();
        let is_whole = |(new, _): &(New, u64)| !matches!(new, New::Absent | New::Deadline);
        assert!(memory.rows.values().all(is_whole));
    }
}

#[test]
fn every_form_is_answered_as_redis_does() {
    let (mut memory, mut different) = (prepared(), Vec::new());
    let mut lines = ANSWERS.lines().peekable();
    while let Some(form) = lines.next() {
        let args = form.split(' ').fold(OwnedArgs::default(), |mut args, word| {
            args.push(word.as_bytes());
            args
        });
        let in_both = lines.next().and_then(|line| line.strip_prefix("  ")).expect("an answer");
        let in_resp3 = lines.next_if(|line| line.starts_with("3 ")).map_or(in_both, |line| &line[2..]);
        let (run, _) = pure(find(form.split(' ').next().unwrap().as_bytes()).unwrap()).expect("a command without a node");
        for (is_resp3, expected) in [(false, in_both), (true, in_resp3)] {
            let (mut out, mut writes, mut random) = (Vec::new(), Writes::new(true, 1), Prng::new(1));
            let mut answer = Answer { out: &mut out, is_resp3 };
            if let Err(CommandError::Reply(text)) =
                run(&mut Db::new(&mut memory, &mut writes, &mut random, 1_000_000), args.args(), &mut answer)
            {
                answer.out.clear();
                answer.error(&text);
            }
            let given = out.escape_ascii().to_string();
            if given != expected {
                different.push(format!("{form}\n  redis  {expected}\n  ringkv {given}"));
            }
        }
    }
    assert!(different.is_empty(), "{}", different.join("\n"));
}

//! What one command may take: its work is paid in slices, and its memory is bounded.

use super::ranked::{is_ranked, lifted};
use super::{Memory, New};
use crate::db::{CommandError, Db, Space, Writes};
use crate::sorted_sets::rank_indexes::RankIndexes;
use crate::storage::collection::SortedSet;
use crate::table::{How, find};
use ringkv_wire::resp::{Answer, OwnedArgs};

/// Large collections of 300 elements with 1,000 bytes each, small ones, and a string of 1 MiB.
fn filled() -> Memory {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    for at in 0..300 {
        let element = format!("{at:01000}");
        for line in ["rpush list E", "sadd set E", "hset hash E E", "zadd zset 0 E", "geoadd geo 1 1 E", "xadd stream * f E"] {
            assert!(!memory.ask(&line.replace('E', &element)).starts_with("ERR"));
        }
    }
    for line in
        ["xgroup create stream g 0", "xreadgroup group g c streams stream >", "xgroup create stream new 0", "setrange text 1048575 x"]
    {
        memory.ask(line);
    }
    for line in ["sadd s a", "hset h a 1", "zadd z 1 a", "rpush l a", "setrange short 2000 x", "xadd x 1 a b"] {
        memory.ask(line);
    }
    memory
}

/// Runs a command whose writes are not stored.
fn try_out(memory: &mut Memory, writes: &mut Writes, line: &str) -> Result<(), CommandError> {
    let (mut args, mut random) = (OwnedArgs::default(), ringkv_base::prng::Prng::new(1));
    line.split(' ').for_each(|word| args.push(word.as_bytes()));
    let (How::Run(run) | How::Between(run) | How::WaitIf(run)) = find(&args.args()[0]).unwrap().how else { panic!("{line} is not pure") };
    let done = Db::new(memory, writes, &mut random, 1_000).run(run, args.args(), &mut Answer { out: &mut Vec::new(), is_resp3: false });
    memory.undo();
    done
}

#[test]
fn an_answer_or_a_result_beyond_the_quota_is_an_error() {
    let mut memory = filled();
    let (field, ids) = (format!("{:01000} ", 1).repeat(300), (0..300).map(|at| format!("1000-{at} ")).collect::<String>());
    let lines = "lrange list 0 -1,lpop list 300,sort list,smembers set,sunion set,sinter set set,\
                 sdiff set s,sunionstore to set,spop set 300,srandmember set 300,sscan set 0 count 300,hgetall hash,hkeys hash,hvals hash,\
                 hrandfield hash 300,hscan hash 0 count 300,zrange zset 0 -1,zrangestore to zset 0 -1,zpopmin zset 300,zunion 1 zset,\
                 zinterstore to 2 zset set,zdiff 2 zset z,zrandmember zset 300,zscan zset 0 count 300,mget text,xrange stream - +,\
                 geosearch geo fromlonlat 1 1 byradius 1 km,xread streams stream 0,xinfo stream stream full count 0,\
                 xreadgroup group g c streams stream 0,xreadgroup group new c streams stream >,xautoclaim stream g d 0 0 count 300";
    let others = [format!("hmget hash {field}a"), format!("hgetex hash fields 301 {field}a"), format!("xclaim stream g d 0 {ids}1")];
    for line in lines.split(',').chain(others.iter().map(String::as_str)) {
        let name = &line[..line.len().min(40)];
        assert_eq!(try_out(&mut memory, &mut Writes::new(false, 1), line), Ok(()), "{name}");
        let mut writes = Writes::new(false, 1);
        writes.quota_bytes = 200_000;
        let Err(CommandError::Reply(why)) = try_out(&mut memory, &mut writes, line) else { panic!("{name} is not bounded") };
        assert!(why.contains("more than 0 MiB"), "{name}: {why}");
        assert!(writes.is_empty() || writes.memory() > writes.memory_max, "{name} has left a part of its writes");
    }
}

#[test]
fn commands_that_need_not_gather_stay_within_any_quota() {
    let mut memory = filled();
    let again = format!("sunion{}", " s".repeat(10_000));
    for line in ["zremrangebyrank zset 0 -2", "sintercard 2 set set", "xpending stream g", "copy zset to", "zinter 2 z zset", &again] {
        let mut writes = Writes::new(false, 1);
        writes.quota_bytes = 100_000;
        assert_eq!(try_out(&mut memory, &mut writes, line), Ok(()), "{line:.40}");
    }
}

#[test]
#[ignore = "full tier"]
fn every_loop_over_words_or_bytes_reaches_the_end_of_its_slice() {
    let mut memory = filled();
    // The words behind the bar are repeated.
    let loops = "hset h|a 1,hmget h|a,hdel h|b,sadd s|a,srem s|b,smismember s|a,zadd z|1 a,zrem z|b,zmscore z|a,geopos z|a,mset|k v,\
                 sunion|s,sinter|s,xdel x|9,sort l alpha|get #,bitfield short|get u8 0";
    let mut lines: Vec<String> = loops.split(',').map(|line| line.split_once('|').unwrap()).map(repeated).collect();
    lines.extend(["lcs short short len", "bitop or to text text text text text"].map(str::to_owned));
    lines.push(format!("mget{}", " text".repeat(100)));
    lines.push(format!("sscan set 0 count 300 match *{}x", "0".repeat(500)));
    for line in lines {
        memory.pauses = 0;
        assert_eq!(try_out(&mut memory, &mut Writes::new(false, 1), &line), Ok(()), "{line:.40}");
        assert!(memory.pauses > 0, "{line:.40}");
    }
}

fn repeated((front, again): (&str, &str)) -> String {
    format!("{front}{}", format!(" {again}").repeat(5_000))
}

#[test]
fn a_command_that_fails_halfway_spoils_its_transaction_and_one_that_fails_first_does_not() {
    let mut memory = filled();
    let (mut writes, name) = (Writes::new(false, 1), "c".repeat(40_000));
    assert!(try_out(&mut memory, &mut writes, "xreadgroup group new c streams stream stream > $").is_err());
    assert!(writes.is_empty() && writes.memory() <= writes.memory_max);
    assert_eq!(try_out(&mut memory, &mut writes, &format!("xgroup createconsumer stream g {name}")), Ok(()));
    // The key's cell has no room for a second such name, which is found when entries are pending for it.
    assert!(try_out(&mut memory, &mut writes, &format!("xreadgroup group new {name} count 3 streams stream >")).is_err());
    assert!(writes.memory() > writes.memory_max && try_out(&mut memory, &mut writes, "get text").is_err());
}

#[test]
fn an_entry_that_fits_no_node_is_refused() {
    let fields = format!(" f {}", "v".repeat(1 << 20)).repeat(16);
    assert!(Memory::default().ask(&format!("xadd stream 1{}", fields.repeat(5))).starts_with("ERR an entry of a stream has at most"));
    for is_plain in [false, true] {
        let (mut memory, mut writes) = (Memory { is_warm: true, is_plain, ..Memory::default() }, Writes::new(false, 1));
        drop(try_out(&mut memory, &mut writes, &format!("xadd stream 1{fields}")));
        assert_eq!(writes.memory() > writes.memory_max, is_plain, "a strict namespace takes no node above 16 MiB");
    }
}

/// Stores the order of the set `a`: how many bytes the command's own writes have.
fn settle(memory: &mut Memory) -> Result<usize, CommandError> {
    memory.run(1, |db| {
        let (mut set, _) = SortedSet::open(db, b"a")?.ok_or("no set")?;
        set.settle(db)?;
        set.save(db, b"a", 0).map(|_| db.writes.bytes())
    })
}

#[test]
#[ignore = "full tier"]
fn an_order_leaves_memory_in_small_commits_and_a_failure_leaves_only_listed_nodes() {
    let mut memory = lifted(1 << 26, 4_000, 1_000);
    let all = memory.ask("zrange a 0 -1 withscores");
    memory.has_one_slice = false;
    let remains = |memory: &Memory| memory.rows.keys().filter(|(space, _)| *space == Space::Remains as u8).count();
    for commits in 1..4 {
        let before = remains(&memory);
        memory.stores_left = Some(commits);
        assert!(settle(&mut memory).is_err() && is_ranked(&mut memory, "a") && remains(&memory) > before);
        memory.check_nodes();
    }
    let before = remains(&memory);
    memory.stores_left = Some(usize::MAX);
    assert!(settle(&mut memory).is_ok_and(|bytes| bytes < 2 << 20) && !is_ranked(&mut memory, "a"));
    assert_eq!(remains(&memory), before);
    assert!(memory.ask("zrange a 0 -1 withscores") == all);
    memory.check_nodes();
    assert!(memory.rows.values().all(|(new, _)| !matches!(new, New::String(node) if node.len() > 16 * 1024)));
}

#[test]
fn the_order_of_a_set_is_found_after_a_restart_by_a_copy_and_behind_a_rename() {
    let mut memory = lifted(1 << 24, 200, 3);
    memory.rank_indexes = Some(RankIndexes::new(1 << 24, 1).into());
    assert_eq!(memory.ask("copy a copy"), ":1");
    memory.rank_indexes = Some(RankIndexes::new(1 << 24, 1).into());
    let lines = ["rename a b", "rename b c", "zrange c 0 0"].map(str::to_owned);
    assert_eq!(memory.ask_together(&lines), "+OK +OK *1 $3 000");
}

#[test]
fn a_large_value_is_not_written_again_for_its_neighbour() {
    let (mut memory, large) = (Memory { is_warm: true, ..Memory::default() }, "v".repeat(100_000));
    let twin =
        (0..).map(|at| format!("f{at}")).find(|name| crate::storage::tree::mark_of(name.as_bytes()) == crate::storage::tree::mark_of(b"a"));
    let fields = ["a", &twin.expect("marks are short"), "b", "c", "d"].map(|field| format!("hset h {field} {large}"));
    let inserts = ["rpush l 1V", "linsert l before 1V 2V", "linsert l after 1V 3V"].map(|line| line.replace('V', &large));
    for line in fields.iter().chain(&inserts) {
        let args: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
        let Some(How::Run(run)) = find(&args.args()[0]).map(|row| row.how) else { panic!("no command on data") };
        let written =
            memory.run(1, |db| run(db, args.args(), &mut Answer { out: &mut Vec::new(), is_resp3: false }).map(|()| db.writes.bytes()));
        assert!(written.is_ok_and(|bytes| (100_000..101_000).contains(&bytes)), "{}", &line[..20]);
    }
    assert_eq!(memory.ask("hvals h").matches(&large).count(), 5);
    assert!([2, 1, 3].iter().all(|number| memory.ask("lpop l").contains(&format!("{number}{large}"))));
}

#[test]
fn sets_of_any_two_sizes_have_the_right_members_in_common() {
    let mut memory = Memory::default();
    let sets = [(3, 7), (100, 5), (1_500, 3), (4_000, 2)];
    for (len, step) in sets {
        memory.ask(&(0..len).fold(format!("sadd {len}"), |line, at| line + &format!(" m{}", at * step)));
    }
    for ((len, step), (other, its_step)) in sets.into_iter().flat_map(|one| sets.map(|other| (one, other))) {
        let common = (0..len).filter(|at| at * step % its_step == 0 && at * step < other * its_step).count();
        let number = |reply: String| reply.trim_matches(|sign: char| !sign.is_ascii_digit()).parse::<usize>();
        assert_eq!(number(memory.ask(&format!("sintercard 2 {len} {other}"))), Ok(common));
        assert_eq!(number(memory.ask(&format!("sdiffstore rest {len} {other}"))), Ok(len - common));
    }
}

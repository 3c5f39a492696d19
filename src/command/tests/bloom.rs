//! Bloom filters: their replies, what they keep, and what they cost.

use super::*;
use crate::bloom::Filter;
use crate::storage::pieces::PIECE_BYTES;
use ringkv_wire::reply::{self, Reply};

/// Each command is followed by its reply. They are taken from the source of RedisBloom; sizes are our own.
const DIALOGUE: &str = "\
bf.reserve f 0.01 2 expansion 3 → +OK
bf.reserve f 0.01 2 → ERR item exists
bf.reserve g x 2 → ERR bad error rate
bf.reserve g 1 2 → ERR error rate must be in the range (0.000000, 1.000000)
bf.reserve g 0.1 2.5 → ERR bad capacity
bf.reserve g 0.1 0 → ERR capacity must be in the range [1, 1073741824]
bf.reserve g 0.1 1 expansion → ERR no expansion
bf.reserve g 0.1 1 expansion x → ERR bad expansion
bf.reserve g 0.1 1 expansion 32769 → ERR expansion must be in the range [0, 32768]
bf.reserve g 0.1 1 nonscaling expansion 2 → Nonscaling filters cannot expand
bf.reserve g 0.1 1 a b c d → ERR wrong number of arguments for 'bf.reserve' command
bf.add f a → :1
bf.madd f a b c → *3 :0 :1 :1
bf.mexists f a c d → *3 :1 :1 :0
bf.card f → :3
bf.info f → *10 +Capacity :8 +Size :161 +Number of filters :2 +Number of items inserted :3 +Expansion rate :3
bf.info f filters → *1 :2
bf.info f other → Invalid information value
bf.debug f → *3 $6 size:3 $69 bytes:64 bits:512 hashes:7 hashwidth:64 capacity:2 size:2 ratio:0.005 \
$74 bytes:64 bits:512 hashes:8 hashwidth:64 capacity:6 size:1 ratio:0.00166667
type f → +MBbloom--
get f → WRONGTYPE Operation against a key holding the wrong kind of value
bf.insert n capacity 2 error 0.00001 nonscaling items a b a c d → *4 :1 :1 :0 -ERR non scaling filter is full
bf.add n c → ERR non scaling filter is full
bf.info n expansion → *1 $-1
bf.debug n → *2 $6 size:2 $72 bytes:128 bits:1024 hashes:15 hashwidth:64 capacity:2 size:2 ratio:1e-05
bf.insert g nocreate items a → ERR not found
bf.insert g capacity 0 items a → Bad capacity
bf.insert g error 2 items a → Bad error rate
bf.insert g expansion -1 items a → Bad expansion
bf.insert g what items a → Unknown argument received
bf.insert g nonscaling items → ERR wrong number of arguments for 'bf.insert' command
bf.insert g nonscaling capacity → ERR wrong number of arguments for 'bf.insert' command
bf.card g → :0
bf.exists g a → :0
bf.info g → ERR not found
bf.scandump f x → Second argument must be numeric
bf.scandump f 129 → *2 :0 $0
bf.loadchunk g 2 x → ERR not found
bf.loadchunk g 1 x → ERR received bad data
bf.loadchunk f 1 xy → ERR received bad data
bf.loadchunk f 130 x → ERR invalid offset - no link found
bf.loadchunk f 130 xy → ERR invalid chunk - Too big for current filter
set s text → +OK
bf.add s a → WRONGTYPE Operation against a key holding the wrong kind of value
bf.card s → WRONGTYPE Operation against a key holding the wrong kind of value
bf.exists s a → :0
expire f 100 → :1
bf.add f e → :1
ttl f → :100";

#[test]
fn filters_answer_as_in_redis() {
    let mut memory = Memory::default();
    for (line, reply) in DIALOGUE.lines().filter_map(|line| line.split_once(" → ")) {
        assert_eq!(memory.ask(line), reply, "{line}");
    }
    for (line, reply) in [("bf.mexists f a z", "*2 #t #f "), ("bf.add f a", "#f "), ("bf.info n expansion", "%1 +Expansion rate _ ")] {
        let (args, mut out): (OwnedArgs, _) = (line.split(' ').map(str::as_bytes).collect(), Vec::new());
        let How::Run(run) = find(&args.args()[0]).unwrap().how else { panic!("it is not pure") };
        memory.is_warm = true;
        memory.run(1, |db| run(db, args.args(), &mut Answer { out: &mut out, is_resp3: true })).unwrap();
        assert_eq!(String::from_utf8_lossy(&out).replace("\r\n", " "), reply);
    }
}

impl Memory {
    /// Runs BF.MADD or BF.MEXISTS on some numbers, and counts the answers 1.
    pub(super) fn ones(&mut self, command: &str, numbers: Range<u32>) -> usize {
        let items: Vec<String> = numbers.map(|number| number.to_string()).collect();
        items.chunks(500).map(|some| self.ask(&format!("{command} {}", some.join(" "))).matches(":1").count()).sum()
    }
}

#[test]
#[ignore = "full tier"]
fn a_filter_that_scales_keeps_every_item_and_its_rate() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    assert_eq!(memory.ask("bf.reserve f 0.05 20"), "+OK");
    assert_eq!(memory.ask("expire f 100"), ":1");
    let added = memory.ones("bf.madd f", 0..20_000);
    assert_eq!((memory.ask("bf.card f"), memory.ask("bf.info f filters")), (format!(":{added}"), "*1 :10".to_owned()));
    assert_eq!([memory.ask("copy f g"), memory.ask("del f")], [":1", ":1"]);
    memory.check_nodes();
    assert_eq!(memory.ones("bf.mexists g", 0..20_000), 20_000);
    let false_positives = memory.ones("bf.mexists g", 20_000..40_000);
    assert!(false_positives <= 1_100, "{false_positives} of 20,000");
}

#[test]
fn an_item_reads_one_piece_and_holes_take_no_room() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    assert_eq!(memory.ask("bf.reserve f 0.000001 1073741824"), "+OK");
    assert_eq!(memory.ones("bf.madd f", 0..300), 300);
    assert!(memory.stored_bytes() < 310 * PIECE_BYTES);
    let looks = memory.looks;
    assert_eq!(memory.ask("bf.exists f 7"), ":1");
    assert_eq!(memory.looks - looks, 4, "the head, two branches and the piece");
    memory.is_warm = false;
    assert_eq!(memory.ones("bf.mexists f", 0..300), 300);
    assert!(memory.loads < 20, "pieces are loaded together: {}", memory.loads);
}

#[test]
fn a_filter_stops_growing_at_its_bound() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    assert_eq!(memory.ask("bf.reserve f 0.000001 1 expansion 1"), "+OK");
    let mut description = memory.run(1, |db| Ok(Filter::open(db, b"f")?.unwrap().description())).unwrap();
    // It gets 1,024 full sub-filters.
    let layer = description.split_off(description.len() - 3);
    description.pop();
    description.extend([0x80, 8].into_iter().chain(layer.repeat(1024)));
    description[8..16].copy_from_slice(&1024_u64.to_le_bytes());
    assert_eq!(memory.reply(&[b"bf.loadchunk", b"full", b"1", &description]), b"+OK\r\n");
    assert!(memory.ask("bf.add full a").ends_with("a filter has at most 64 GiB and 1024 sub-filters"));
}

#[test]
fn chunks_carry_a_filter_without_its_holes() {
    for (capacity, chunks_max) in [(100, 2), (10_000, 2), (100_000_000, 91)] {
        let mut memory = Memory { is_warm: true, ..Memory::default() };
        assert_eq!(memory.ask(&format!("bf.reserve f 0.01 {capacity}")), "+OK");
        memory.ones("bf.madd f", 0..90);
        let (mut iterator, mut chunks) = ("0".to_owned(), 0);
        while let Ok(Reply::Array(pair)) = reply::read(&mut &memory.reply(&[b"bf.scandump", b"f", iterator.as_bytes()])[..], usize::MAX)
            && let [Reply::Int(next @ 1..), Reply::Bulk(chunk)] = &pair[..]
        {
            (iterator, chunks) = (next.to_string(), chunks + 1);
            assert_eq!(memory.reply(&[b"bf.loadchunk", b"g", iterator.as_bytes(), chunk]), b"+OK\r\n");
        }
        assert!(chunks <= chunks_max, "{chunks}");
        assert_eq!((memory.ask("bf.debug g"), memory.ones("bf.mexists g", 0..90)), (memory.ask("bf.debug f"), 90));
        memory.check_nodes();
    }
}

#[test]
fn a_changed_description_is_refused_or_gives_a_filter_that_works() {
    let (mut memory, mut prng, mut taken) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(5), 0);
    memory.ones("bf.madd f", 0..400);
    let description = memory.run(1, |db| Ok(Filter::open(db, b"f")?.unwrap().description())).unwrap();
    for _ in 0..2_000 {
        let mut changed = description.clone();
        for _ in 0..=prng.below(2) {
            let at = 8 + prng.below(changed.len() as u64 - 8) as usize;
            let new = vec![prng.next_u64() as u8; [1, 1, 1, 0, 5][prng.below(5) as usize]];
            changed.splice(at..=at, new);
        }
        if memory.reply(&[b"bf.loadchunk", b"g", b"1", &changed]) == b"+OK\r\n" {
            assert_eq!([memory.ask("bf.add g a"), memory.ask("bf.exists g a"), memory.ask("del g")], [":1"; 3]);
            taken += 1;
        }
    }
    assert!((100..1_900).contains(&taken), "{taken}");
}

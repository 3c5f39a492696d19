//! Rules, moves, and the frozen forms of placement and of the stored map.

use super::layout::bucket_of;
use super::*;
use ringkv_base::limits::VNODES_MAX;
use ringkv_base::record::slot_of;

fn rule(kind: Kind, prefix: &str) -> Rule {
    Rule { kind, prefix: prefix.into() }
}

fn layout(count: u16, rules: &[(Kind, &str)]) -> Layout {
    rules.iter().fold(Layout::plain(0), |layout, (kind, prefix)| layout.with_rule(rule(*kind, prefix), (0..count).collect()).unwrap())
}

#[test]
fn slots_are_even_and_move_only_to_a_new_bucket() {
    for count in (2..=64).chain([1000, VNODES_MAX as usize]) {
        let mut sizes = vec![0; count];
        for slot in 0..SLOTS as u16 {
            let bucket = bucket_of(slot, count);
            assert!(bucket == count - 1 || bucket == bucket_of(slot, count - 1));
            sizes[bucket] += 1;
        }
        assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1, "{count} buckets");
    }
}

#[test]
fn numbered_keys_are_even() {
    let slots: Vec<u16> = (0..200_000).map(|number| slot_of(format!("key:{number:012}").as_bytes())).collect();
    for count in [2, 3, 8, 16, 31, 64] {
        let mut sizes = vec![0; count];
        for slot in &slots {
            sizes[bucket_of(*slot, count)] += 1;
        }
        // CRC16 does not fill the slots evenly: the fullest of 64 buckets is 6 % above the mean.
        assert!(sizes.iter().all(|size| size * count * 100 < slots.len() * 107), "{sizes:?}");
    }
}

#[test]
fn placement_is_frozen() {
    let keys = ["", "foo", "bar", "user:1000", "a{foo}b", "rq:job:1", "bull:mail:7", "bull:video:7"];
    let owners = |count| keys.map(|key| layout(count, &[(Kind::Spread, "")]).owner(key.as_bytes()));
    assert_eq!(owners(2), [0, 1, 0, 0, 1, 0, 0, 1]);
    assert_eq!(owners(3), [0, 1, 0, 0, 1, 2, 2, 1]);
    assert_eq!(owners(16), [0, 13, 13, 10, 13, 15, 13, 1]);
    assert_eq!(owners(64), [0, 26, 21, 17, 26, 44, 46, 42]);
    assert_eq!(place_of(b""), 0x2D06_8005_38D3_94C2 >> 14);
}

#[test]
fn the_longest_match_wins() {
    let rules = layout(8, &[(Kind::Spread, "b"), (Kind::Home, "bull:a:"), (Kind::Home, "bull:ma"), (Kind::Spread, "bull:x*:")]);
    for (key, expected) in [
        ("", (Kind::Home, 0)),
        ("other", (Kind::Home, 0)),
        ("bull:open", (Kind::Spread, 1)),
        ("bull:mail:1:2", (Kind::Together, 10)),
        ("bull::1", (Kind::Together, 6)),
        ("bull:a:1", (Kind::Home, 7)),
        ("bull:xy:1", (Kind::Spread, 8)),
    ] {
        assert_eq!(rules.best_match(key.as_bytes()), expected, "{key}");
    }
    assert_eq!(layout(8, &[(Kind::Together, "*:")]).best_match(b"\xFFab:c"), (Kind::Together, 4));
}

#[test]
fn spreading_keeps_queues_together_unless_they_have_a_rule() {
    assert_eq!(layout(2, &[(Kind::Spread, "")]).rules().len(), 7);
    assert_eq!(layout(2, &[(Kind::Spread, "r")]).rules().len(), 3);
    assert_eq!(layout(2, &[(Kind::Spread, "rq:"), (Kind::Spread, "")]).kind_of(b"rq:1"), Kind::Spread);
    assert_eq!(layout(2, &[(Kind::Spread, ""), (Kind::Home, "")]), Layout::plain(0));
    assert_eq!(layout(2, &[(Kind::Spread, "c:"), (Kind::Home, "c:")]), Layout::plain(0));
}

#[test]
fn bounds_have_errors() {
    let add = |layout: &Layout, prefix: &str| layout.with_only_rule(rule(Kind::Spread, prefix), vec![0, 1]);
    let full = (0..RULES_MAX).fold(Layout::plain(0), |layout, number| add(&layout, &format!("{number:0256}")).unwrap());
    assert_eq!(add(&full, &"0".repeat(256)).as_ref(), Ok(&full));
    assert_eq!(add(&full, "x"), Err("a database can have at most 256 rules"));
    assert_eq!(add(&Layout::plain(0), &"x".repeat(257)), Err("a prefix can have at most 256 bytes"));
    assert_eq!(Layout::plain(0).with_rule(rule(Kind::Spread, ""), vec![1, 1]), Err("a partition is named twice"));
}

#[test]
fn a_move_ends_or_is_undone() {
    let spread = layout(2, &[(Kind::Spread, "")]);
    let begun = KeyMap::plain(0).begin(spread.clone());
    assert!(begun.is_moving() && !begun.is_plain());
    assert_eq!([0, 1].map(|step| begun.advanced(place_of(b"foo") + step).owner(b"foo")), [0, 1]);
    let quarter = begun.advanced(PLACES / 4);
    let done = quarter.advanced(PLACES);
    assert_eq!([&begun, &quarter, &quarter.turned(), &done].map(KeyMap::progress_percent), [0.0, 25.0, 75.0, 100.0]);
    assert_eq!((done.epoch, done.plan, done.is_moving(), done.target()), (3, 2, false, &spread));
    assert_eq!(quarter.turned().advanced(0), KeyMap { epoch: 4, plan: 2, ..KeyMap::plain(0) });
    assert!(!done.begin(spread).is_moving());
}

/// A move from `from` partitions to `to`, just begun.
fn divided(from: u16, to: u16) -> KeyMap {
    KeyMap::plain(0).begin(layout(from, &[(Kind::Spread, "")])).advanced(PLACES).begin(layout(to, &[(Kind::Spread, "")])).divided()
}

#[test]
fn only_partitions_that_lose_keys_move_and_only_those_that_get_them_take_part() {
    let ways = |map: KeyMap| Vec::from_iter(map.open_sources().map(|(source, _)| (source, map.targets_of(source))));
    assert_eq!(ways(divided(3, 4)), [(0, vec![3]), (1, vec![3]), (2, vec![3])]);
    assert_eq!(ways(divided(4, 3)), [(3, vec![0, 1, 2])]);
    assert_eq!(ways(divided(3, 3).begin(Layout::plain(0)).divided()), [(1, vec![0]), (2, vec![0])]);
}

#[test]
fn the_steps_of_sources_merge_in_any_order_and_can_be_undone() {
    let begun = divided(2, 3);
    let (one, other) = (begun.stepped(0, PLACES), begun.stepped(1, PLACES / 2));
    let both = one.merged(&other);
    assert_eq!((&both, both.progress_percent(), one.changed_in(&both)), (&other.merged(&one).merged(&begun), 75.0, 0..PLACES / 2));
    assert!(one.lags_behind(&other) && other.lags_behind(&one) && !both.lags_behind(&one));
    let back = both.turned().advanced(PLACES / 4 * 3).turned();
    assert_eq!((&back.cursors[..], &back.merged(&both)), (&[(0, PLACES / 4 * 3), (1, PLACES / 2)][..], &back));
    for map in [&both, &both.turned(), &back] {
        let mut bytes = Vec::new();
        map.encode(&mut bytes);
        assert!(bytes.ends_with(b"\x01\0\0\0\0\0\0\0\x02\0"), "the stored form of the last source");
        assert_eq!(KeyMap::decode(&bytes).as_ref(), Ok(map));
        assert!(KeyMap::decode(&[&bytes[..], &[0; 10]].concat()).is_err());
    }
    assert_eq!(both.merged(&both.stepped(1, PLACES)).advanced(PLACES).old, begun.new);
}

const FROZEN: &[u8] = b"\x01\x03\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x34\x12\0\0\0\0\0\0\x01\
    \x01\0\x05\0\0\0\
    \x02\0\x05\0\x02\x01\x03\0\0\0\0\x01\x02\0a:\x02\x01\0b";

#[test]
fn the_stored_form_is_frozen() {
    let rules = [rule(Kind::Spread, ""), rule(Kind::Home, "b"), rule(Kind::Together, "a:")];
    let layout = rules.into_iter().fold(Layout::plain(5), |layout, rule| layout.with_only_rule(rule, vec![258, 5]).unwrap());
    let map = KeyMap::plain(5).begin(layout).advanced(0x1234).turned();
    let mut bytes = Vec::new();
    map.encode(&mut bytes);
    assert_eq!(bytes, FROZEN);
    assert_eq!(KeyMap::decode(FROZEN), Ok(map));
}

#[test]
fn damaged_bytes_are_refused_or_give_a_usable_map() {
    assert!(KeyMap::decode(&[FROZEN, b"\0"].concat()).is_err());
    for at in 0..FROZEN.len() {
        assert!(KeyMap::decode(&FROZEN[..at]).is_err());
        for byte in 0..=u8::MAX {
            let mut bytes = FROZEN.to_vec();
            bytes[at] = byte;
            let Ok(map) = KeyMap::decode(&bytes) else { continue };
            assert!(map.partitions().contains(&map.turned().advanced(map.cursor).owner(b"a:1")));
            let mut again = Vec::new();
            map.encode(&mut again);
            assert_eq!(again, bytes);
        }
    }
}

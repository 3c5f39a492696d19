//! Intersections and differences give what a model gives, and read each leaf about once.

use super::Memory;
use std::collections::BTreeMap;

/// Fills a set whose members are multiples of `step`. Returns their scores.
fn fill(memory: &mut Memory, key: &str, is_sorted: bool, (len, step): (u64, u64)) -> BTreeMap<u64, u64> {
    let model: BTreeMap<u64, u64> = (0..len).map(|at| (at * step, if is_sorted { at % 50 } else { 1 })).collect();
    let word = |(member, score): (&u64, &u64)| if is_sorted { format!(" {score} m{member}") } else { format!(" m{member}") };
    memory.ask(&format!("del {key}"));
    if len > 0 {
        memory.ask(&format!("{} {key}{}", if is_sorted { "zadd" } else { "sadd" }, model.iter().map(word).collect::<String>()));
    }
    model
}

fn scored(reply: &str) -> BTreeMap<u64, u64> {
    let words: Vec<u64> = reply.split(' ').filter_map(|word| word.trim_start_matches('m').parse().ok()).collect();
    words.chunks(2).map(|pair| (pair[0], pair[1])).collect()
}

#[test]
#[ignore = "full tier"]
fn sets_of_all_kinds_and_sizes_combine_as_a_model_does() {
    let sizes = [(0, 1), (5, 6), (100, 2), (2_500, 3)];
    for (at, (one, other)) in sizes.iter().flat_map(|one| sizes.map(|(len, step)| (*one, (len, step + 1)))).enumerate() {
        for (is_first_sorted, is_second_sorted) in [(false, false), (true, true), (at % 2 == 0, at % 2 == 1)] {
            let mut memory = Memory { is_warm: true, ..Memory::default() };
            let (a, b) = (fill(&mut memory, "a", is_first_sorted, one), fill(&mut memory, "b", is_second_sorted, other));
            memory.is_warm = one.0 + other.0 > 200;
            let both: BTreeMap<_, _> = a.iter().filter_map(|(member, score)| Some((*member, 2 * score + 3 * b.get(member)?))).collect();
            let only: BTreeMap<_, _> = a.clone().into_iter().filter(|(member, _)| !b.contains_key(member)).collect();
            assert_eq!(scored(&memory.ask("zinter 2 a b weights 2 3 withscores")), both);
            assert_eq!(scored(&memory.ask("zdiff 2 a b withscores")), only);
            assert_eq!(memory.ask("zintercard 3 a b a limit 70"), format!(":{}", both.len().min(70)));
            if !is_first_sorted && !is_second_sorted {
                assert_eq!(memory.ask("sintercard 2 a b"), format!(":{}", both.len()));
                assert_eq!(memory.ask("sdiffstore c a b"), format!(":{}", only.len()));
            }
        }
    }
}

#[test]
fn an_intersection_reads_leaves_and_not_members_and_ends_at_its_limit() {
    for (is_sorted, command) in [(false, "sintercard"), (true, "zintercard")] {
        let mut memory = Memory { is_warm: true, ..Memory::default() };
        for (key, size) in [("a", (5_000, 1)), ("b", (5_000, 2)), ("few", (3, 1))] {
            fill(&mut memory, key, is_sorted, size);
        }
        let mut looks = |words: &str, count: &str| {
            memory.looks = 0;
            assert_eq!(memory.ask(&format!("{command} 2 {words}")), count);
            memory.looks
        };
        let looks = [looks("a b", ":2500"), looks("a b limit 5", ":5"), looks("few b", ":2")];
        assert!(looks[0] < 2_000 && looks[1] < 60 && looks[2] < 30, "{command}: {looks:?}");
    }
}

#[test]
fn one_member_is_added_with_one_lookup_and_as_several_are() {
    let [mut single, mut several] = [(); 2].map(|()| Memory { is_warm: true, ..Memory::default() });
    for at in 0..300 {
        let member = if at < 5 || at % 7 == 0 { format!("{}", 900 - at) } else { format!("member{}", at % 250) };
        single.looks = 0;
        assert_eq!(single.ask(&format!("sadd s {member}")), several.ask(&format!("sadd s {member} {member}")));
        assert!(single.rows == several.rows && (at > 50 || single.looks == 1), "member {at}");
    }
}

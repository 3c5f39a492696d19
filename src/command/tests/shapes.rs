//! Trees hold what a `BTreeMap` holds, with items of any shape: long equal prefixes, lengths around each bound, empty and binary ones.

use super::Memory;
use crate::db::{CommandError, Db};
use crate::storage::collection::{HASH, LIST, SCORES, SET};
use crate::storage::tree::{Order, OwnedItem, Shape, Tree};
use crate::streams::stream::ENTRIES;
use ringkv_base::prng::Prng;
use std::collections::BTreeMap;

/// The bounds of lengths in a varint, of leaves, branches and keys' cells, and of nodes that are changed in place or stored in one piece.
const BOUNDS: [usize; 9] = [0, 128, 448, 512, 640, 896, 2048, 3584, 4096];
const LARGE_BOUNDS: [usize; 2] = [16 * 1024, 64 * 1024];

/// Draws the items of one seed.
struct Shapes {
    prng: Prng,
    /// Most items begin with one of these many equal bytes.
    prefixes: [usize; 2],
    names: u64,
}

impl Shapes {
    fn new(seed: u64) -> Shapes {
        let mut prng = Prng::new(seed);
        let bounds = if seed.is_multiple_of(8) { &LARGE_BOUNDS[..] } else { &BOUNDS };
        let prefixes = [(); 2].map(|()| near(&mut prng, bounds));
        Shapes { prng, prefixes, names: if seed.is_multiple_of(8) { 20 } else { 150 } }
    }

    fn name(&mut self) -> Vec<u8> {
        let number = self.prng.below(self.names);
        let prefix = if number.is_multiple_of(7) { 0 } else { self.prefixes[usize::from(number.is_multiple_of(3))] };
        // One name can be the beginning of another.
        let digits = (0..number % 4).map(|at| [0, b'p', 0xFF, number as u8][(number >> (2 * at + 2)) as usize % 4]);
        std::iter::repeat_n(b'p', prefix).chain(digits).chain((number > 40).then_some(number as u8)).collect()
    }

    fn item(&mut self, shape: Shape) -> OwnedItem {
        let len = if self.prng.one_in(6) { near(&mut self.prng, &BOUNDS) } else { self.prng.below(9) as usize };
        (self.name(), vec![self.prng.next_u64() as u8; if shape.has_second { len } else { 0 }])
    }
}

fn near(prng: &mut Prng, bounds: &[usize]) -> usize {
    (bounds[prng.below(bounds.len() as u64) as usize] + prng.below(24) as usize).saturating_sub(20)
}

/// Changes a tree as a command does, which may begin anew.
fn change<T>(memory: &mut Memory, tree: &mut Tree, edit: impl Fn(&mut Db<'_>, &mut Tree) -> Result<T, CommandError>) -> T {
    let changed = memory.run(1, |db| {
        let mut tree = tree.clone();
        Ok((edit(db, &mut tree)?, tree))
    });
    let given;
    (given, *tree) = changed.unwrap();
    given
}

fn all(memory: &mut Memory, tree: &Tree, is_back: bool) -> Vec<OwnedItem> {
    let walked = memory.run(1, |db| {
        let mut items = Vec::new();
        tree.walk(db, if is_back { tree.len().saturating_sub(1) } else { 0 }, is_back, &mut |item| {
            items.push((item.first.to_vec(), item.second.to_vec()));
            Ok(true)
        })?;
        Ok(items)
    });
    walked.unwrap()
}

/// The tree has these items, no node is lost, and its height is logarithmic in the `most` items that it ever got.
fn check(memory: &mut Memory, tree: &Tree, expected: &[OwnedItem], most: u64) {
    memory.is_warm = true;
    let (mut items, mut back) = (all(memory, tree, false), all(memory, tree, true));
    back.reverse();
    if tree.shape().order == Order::Hashed {
        items.sort();
        back.sort();
    }
    assert!(items == expected && back == expected && tree.len() == expected.len() as u64);
    assert!(tree.root().is_none_or(|(_, height)| u32::from(height) <= most.ilog2() + 2), "{:?}", tree.root());
    memory.check_nodes_with(tree.root().into_iter().collect());
}

/// Puts a copy in the tree's place, or one that is built from its items.
fn renew(memory: &mut Memory, tree: &mut Tree, items: &[OwnedItem], is_copy: bool) {
    change(memory, tree, |db, tree| {
        let new = if is_copy { tree.copied(db)? } else { Tree::build(db, tree.shape(), items.to_vec())? };
        tree.root().into_iter().for_each(|(id, height)| db.drop_tree(id, height));
        *tree = new;
        Ok(())
    });
}

const STEPS: u64 = 600;

#[test]
#[ignore = "full tier"]
fn trees_with_keys_hold_what_a_map_holds() {
    let mut highest = 0;
    for seed in 0..64 {
        let (mut shapes, shape) = (Shapes::new(seed), [SCORES, HASH, SCORES, ENTRIES, SET][seed as usize % 5]);
        let (mut memory, mut tree, mut model) = (Memory::default(), Tree::new(shape), BTreeMap::new());
        for step in 1..=STEPS {
            let (first, second) = shapes.item(shape);
            memory.is_warm = !shapes.prng.one_in(30);
            // It grows, and is nearly empty in the end.
            if shapes.prng.one_in(5) == (step < STEPS / 2) {
                assert!(change(&mut memory, &mut tree, |db, tree| tree.remove(db, &first)) == model.remove(&first), "{seed} {step}");
            } else {
                let had = change(&mut memory, &mut tree, |db, tree| tree.put(db, &first, &second));
                assert!(had == model.insert(first, second), "{seed} {step}");
            }
            let other = shapes.name();
            assert!(memory.run(1, |db| tree.get(db, &other)).unwrap().as_ref() == model.get(&other), "{seed} {step}");
            if shape.order == Order::Sorted {
                assert_eq!(memory.run(1, |db| tree.rank(db, &other)), Ok(model.range(..other).count() as u64), "{seed} {step}");
            }
            if step.is_multiple_of(50) {
                let items: Vec<OwnedItem> = model.clone().into_iter().collect();
                check(&mut memory, &tree, &items, step);
                highest = highest.max(tree.root().map_or(0, |(_, height)| height));
                if shapes.prng.one_in(4) {
                    renew(&mut memory, &mut tree, &items, step.is_multiple_of(100));
                    check(&mut memory, &tree, &items, step);
                }
            }
        }
    }
    assert!(highest >= 4, "{highest}");
}

#[test]
#[ignore = "full tier"]
fn listed_trees_hold_what_a_vector_holds() {
    for seed in 0..24 {
        let (mut shapes, mut memory) = (Shapes::new(seed), Memory { is_warm: true, ..Memory::default() });
        let (mut tree, mut model) = (Tree::new(LIST), Vec::new());
        for step in 1..=STEPS {
            let (item, at) = (shapes.item(LIST), shapes.prng.below(model.len() as u64 + 1));
            if at == model.len() as u64 || shapes.prng.one_in(3) != (step < STEPS / 2) {
                change(&mut memory, &mut tree, |db, tree| tree.insert_at(db, at, &item.0));
                model.insert(at as usize, item);
            } else if shapes.prng.one_in(4) {
                change(&mut memory, &mut tree, |db, tree| tree.set_at(db, at, &item.0));
                model[at as usize] = item;
            } else {
                change(&mut memory, &mut tree, |db, tree| tree.remove_at(db, at));
                model.remove(at as usize);
            }
            if step.is_multiple_of(200) {
                check(&mut memory, &tree, &model, step);
                renew(&mut memory, &mut tree, &model, seed.is_multiple_of(2));
                check(&mut memory, &tree, &model, step);
            }
        }
    }
}

#[test]
#[ignore = "full tier"]
fn a_tree_that_grows_at_either_end_stays_low_whatever_its_items_share() {
    for (prefix, count) in [(700, 2_000u32), (20_000, 200), ((1 << 20) - 4, 12)] {
        for is_back in [false, true] {
            let (mut memory, mut tree) = (Memory { is_warm: true, ..Memory::default() }, Tree::new(SCORES));
            let items: Vec<OwnedItem> = (0..count).map(|at| ([&vec![b'p'; prefix][..], &at.to_be_bytes()].concat(), Vec::new())).collect();
            for at in 0..items.len() {
                let first = &items[if is_back { items.len() - 1 - at } else { at }].0;
                change(&mut memory, &mut tree, |db, tree| tree.put(db, first, b""));
            }
            check(&mut memory, &tree, &items, count.into());
        }
    }
}

#[test]
fn members_with_one_score_and_a_long_prefix_pass_through_every_command_that_orders_them() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    let member = |at: u32| format!("{}{at:03}", "p".repeat(700));
    for at in 0..300 {
        assert_eq!(memory.ask(&format!("zadd jobs 0 {}", member(at))), ":1");
        assert_eq!(memory.ask(&format!("hset fields {} 1", member(at))), ":1");
        assert_eq!(memory.ask(&format!("hpexpireat fields 9000 fields 1 {}", member(at))), "*1 :1");
    }
    assert_eq!(memory.ask("zunionstore union 2 jobs jobs"), ":300");
    assert_eq!(memory.ask("zrangestore range jobs 0 -1"), ":300");
    for key in ["jobs", "union", "range"] {
        assert_eq!(memory.ask(&format!("zrank {key} {}", member(123))), ":123");
    }
    memory.check_nodes();
}

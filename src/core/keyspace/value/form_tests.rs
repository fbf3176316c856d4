//! Applies the same random changes to each collection, which changes its form, and to its tree alone. Nothing may tell them apart.

use super::hash::HashTree;
use super::list::ListTree;
use super::set::SetTree;
use super::sorted_set::SortedTree;
use super::*;
use crate::keyspace::collections::flat::Tree;
use crate::random::Random;

const SEEDS: u64 = 60;
const STEPS: usize = 600;

/// The random choices of one run. Its seed decides how many names there are, how long they are, and whether rare ones occur.
struct Choices {
    random: Random,
    names: usize,
    padding: usize,
    has_rarities: bool,
    /// The percentage of steps that remove something. It changes, so that a collection grows and shrinks.
    removals: usize,
}

impl Choices {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let names = [6, 40, 150, 1500][random.below(4)];
        let padding = [1, 8, 50][random.below(3)];
        Self { random, names, padding, has_rarities: seed.is_multiple_of(3), removals: 0 }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.below(bound)
    }

    fn is_rare(&mut self) -> bool {
        self.has_rarities && self.below(150) == 0
    }

    fn removes(&mut self, step: usize) -> bool {
        if step.is_multiple_of(200) {
            self.removals = [5, 30, 70][self.below(3)];
        }
        self.below(100) < self.removals
    }

    fn name(&mut self) -> Vec<u8> {
        if self.is_rare() {
            return vec![b'x'; [0, 64, 65, 255, 256, 9000][self.below(6)]];
        }
        let number = self.below(self.names);
        format!("{}n{number}", "-".repeat(number % self.padding)).into_bytes()
    }

    fn number(&mut self) -> Vec<u8> {
        if self.is_rare() {
            return [&b"-9223372036854775808"[..], b"2147483648", b"-32769", b"007"][self.below(4)].to_vec();
        }
        let number = self.below(self.names) as i64 - 3;
        (number * (self.padding as i64).pow(4)).to_string().into_bytes()
    }

    fn range(&mut self, len: usize) -> std::ops::Range<usize> {
        let start = self.below(len + 1);
        start..len.min(start + self.below(4))
    }
}

/// Runs `step` for each seed, and checks that some values were small and some were not. `step` returns the value's footprint and its tree's.
fn run<S: Default>(mut step: impl FnMut(&mut S, &mut Choices, bool) -> (u64, u64)) {
    let (mut small, mut large) = (0, 0);
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut choices = Choices::new(seed);
        let mut state = S::default();
        let mut before = 0;
        let mut was_large = false;
        for number in 0..STEPS {
            let removes = choices.removes(number);
            let (footprint, of_tree) = step(&mut state, &mut choices, removes);
            assert!(!removes || footprint <= before || was_large, "a removal has raised a small footprint");
            was_large = footprint >= of_tree;
            small += usize::from(!was_large);
            large += usize::from(was_large);
            before = footprint;
        }
    }
    assert!(small > STEPS && large > STEPS, "{small} small and {large} large");
}

#[test]
fn a_list_is_the_same_in_both_forms() {
    run(|(list, tree): &mut (List, ListTree), choices, removes| {
        let end = [End::Left, End::Right][choices.below(2)];
        let range = choices.range(list.len());
        let elements = [choices.name(), choices.number(), choices.name()];
        let element = &elements[0];
        match (removes, choices.below(6)) {
            (true, 0) => {
                let ranges = [0..range.start.min(1), range];
                list.remove_ranges(&ranges);
                tree.remove_ranges(&ranges);
            }
            (true, _) => {
                list.remove_range(range.clone());
                tree.remove_range(range);
            }
            (_, 0) => {
                list.push_all(end, elements.iter().map(Vec::as_slice));
                tree.push_all(end, elements.iter().map(Vec::as_slice));
            }
            (_, 1) => {
                list.turn(end, End::Left);
                tree.turn(end, End::Left);
            }
            (_, 2) if !range.is_empty() => {
                list.replace(range.start, element);
                tree.replace(range.start, element);
            }
            _ => {
                list.insert(range.start, element);
                tree.insert(range.start, element);
            }
        }
        let range = choices.range(list.len());
        assert!(
            list.iter().eq(tree.range(0..tree.len())) && list.range(range.clone()).rev().eq(tree.range(range).rev())
        );
        assert_eq!((list.heap_bytes(), list.encoding()), (tree.elements().heap_bytes(), tree.encoding()));
        (list.footprint(), tree.footprint())
    });
}

#[test]
fn a_hash_is_the_same_in_both_forms() {
    run(|(hash, tree): &mut (Hash, HashTree), choices, removes| {
        let name = choices.name();
        let value = choices.name();
        let expire_at = ExpireAt::new(choices.is_rare().into());
        // A few runs begin below feature level 1.
        let is_old = choices.padding == 8 && hash.order() == ItemOrder::Hashed && choices.below(20) > 0;
        let order = if is_old { ItemOrder::Hashed } else { ItemOrder::Inserted };
        if removes {
            assert_eq!(hash.remove(&name), tree.remove(&name));
        } else if choices.below(10) == 0 {
            assert_eq!(hash.set_expiry(&name, expire_at), tree.set_expiry(&name, expire_at));
        } else {
            let expiry = [FieldExpiry::Kept, FieldExpiry::Is(expire_at)][choices.below(2)];
            assert_eq!(hash.set(&name, &value, expiry, 0, order), tree.set(&name, &value, expiry, 0, order));
        }
        let skipped = choices.below(hash.len() + 1);
        assert!(hash.iter().eq(tree.iter()) && hash.get(&value) == tree.get(&value));
        assert!(hash.stream_from(skipped).eq(tree.fields().iter_from(skipped).map(|item| item.parts())));
        assert_eq!(
            (hash.heap_bytes(), hash.encoding(), hash.order()),
            (tree.heap_bytes(), tree.encoding(), tree.order())
        );
        (hash.footprint(), tree.footprint())
    });
}

#[test]
fn a_set_is_the_same_in_all_three_forms() {
    for has_numbers in [false, true] {
        run(|(set, tree): &mut (Set, SetTree), choices, removes| {
            let mut choose = || if has_numbers { choices.number() } else { choices.name() };
            let members = [choose(), choose(), choose()];
            let ranks = Vec::from_iter(choices.range(set.len()));
            if removes && choices.below(2) == 0 {
                assert_eq!(set.remove(&members[0]), tree.remove(&members[0]));
            } else if removes {
                set.remove_ranks(&ranks);
                tree.remove_ranks(&ranks);
            } else if choices.below(4) == 0 {
                assert_eq!(set.insert(&members[0]), tree.insert(&members[0]));
            } else {
                set.expect(&members[0], members.len());
                if tree.len() == 0 {
                    tree.expect(&members[0], members.len());
                }
                for member in &members[..2] {
                    assert_eq!(set.add(member, ItemOrder::Inserted), tree.add(member, ItemOrder::Inserted));
                }
            }
            let texts = set.texts();
            assert!(texts.positioned().eq(tree.members().iter().map(|item| (item.prefix(), item.part(0)))));
            let mut in_order = Vec::from_iter(tree.iter());
            if tree.encoding() == SetEncoding::IntSet {
                sort_numbers(&mut in_order);
            }
            assert!(texts.in_order().eq(in_order));
            assert_eq!(set.rank(&members[2]), tree.rank(&members[2]));
            let price = tree.members().heap_bytes();
            assert_eq!((set.heap_bytes(), set.encoding(), set.order()), (price, tree.encoding(), tree.order()));
            (set.footprint(), tree.footprint())
        });
    }
}

#[test]
fn a_sorted_set_is_the_same_in_both_forms() {
    run(|(set, tree): &mut (SortedSet, SortedTree), choices, removes| {
        let member = choices.name();
        let usual = [choices.below(5) as f64, -1.0 / choices.below(9) as f64, 1.8e9 + choices.below(99) as f64];
        let score = if choices.is_rare() { -0.0 } else { usual[choices.below(3)] };
        let range = choices.range(set.len());
        match (removes, choices.below(3)) {
            (true, 0) => {
                set.remove_range(range.clone());
                tree.remove_range(range);
            }
            (true, _) => assert_eq!(set.remove(&member), tree.remove(&member)),
            (_, 0) => assert_eq!(set.put(&member, score), tree.put(&member, score)),
            _ => assert_eq!(set.update(&member, |_| Some(score)), tree.update(&member, |_| Some(score))),
        }
        let bits = |(member, score): (&[u8], f64)| (member.to_vec(), score.to_bits());
        assert!(set.iter().map(bits).eq(tree.range(0..tree.len()).map(bits)));
        assert_eq!(set.rank(&member), tree.rank(&member));
        let up_to = ScoreRange { min: f64::NEG_INFINITY, without_min: false, max: score, without_max: false };
        assert_eq!(set.ranks_of_scores(&up_to), 0..set.iter().filter(|(_, other)| *other <= score).count());
        assert_eq!((set.heap_bytes(), set.encoding()), (tree.heap_bytes(), tree.encoding()));
        (set.footprint(), tree.footprint())
    });
}

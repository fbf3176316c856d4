//! Cross-shard transactions with `ONCE`.

use super::groups::Pair;
use crate::topology::Level;

impl Pair {
    /// Sends a transaction with the record of this number, which increments a key of each shard.
    fn pay(&mut self, id: u64, number: usize) {
        let lines = [
            format!("ONCE {} 60000", self.of_a[number]),
            format!("INCR {}", self.of_a[0]),
            format!("INCR {}", self.of_b[0]),
        ];
        let request = self.a.transaction(id, &lines);
        self.a.txn.coordinate(request);
    }

    fn at_oldest_level() -> Self {
        let mut pair = Self::new();
        [&mut pair.a, &mut pair.b].into_iter().for_each(|leader| leader.keyspace.rise(Level::OLDEST));
        pair
    }
}

#[test]
fn copies_run_once_in_one_group_and_in_later_ones() {
    let mut pair = Pair::at_oldest_level();
    let numbers = [1, 2, 3, 2, 1, 3, 4];
    (1..).zip(numbers).for_each(|(id, number)| pair.pay(id, number));
    pair.assert_idle();
    pair.pay(8, 3);
    pair.assert_idle();
    let expected = numbers.into_iter().chain([3]).map(|count| format!("*3 +OK :{count} :{count}"));
    assert_eq!(Vec::from_iter(pair.a.replies.values().cloned()), Vec::from_iter(expected));
    assert_eq!(pair.b.count(), "4");
}

#[test]
fn a_group_takes_no_round_for_each_member() {
    let mut pair = Pair::at_oldest_level();
    (1..=39).for_each(|id| pair.pay(id, id as usize));
    pair.run(14);
    assert_eq!((pair.a.replies.len(), pair.b.keyspace.ledger().last_lock()), (39, 2));
}

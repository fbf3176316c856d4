//! Active expiry keeps up with expiring keys, in small batches.

use super::*;
use crate::node::replica::REMOVALS_MAX;

#[test]
fn a_slot_full_of_expired_keys_is_empty_within_a_second_and_no_go_is_long() {
    const KEYS: usize = 20_000;
    let mut trio = Trio::led(second(), true);
    for number in 0..KEYS {
        trio.ask(0, &["SET", &format!("{{tag}}{number}"), "v", "PX", "1000"], |head| head.kind = WRITE);
        if number % 1000 == 999 {
            trio.exchange();
        }
    }
    let keys = |trio: &Trio, node: usize| trio.replica(node).machine().usage().keys as usize;
    assert_eq!(keys(&trio, 0), KEYS);
    trio.ticks(39);
    assert_eq!(keys(&trio, 0), KEYS, "nothing is expired");
    let before = trio.replica(0).snapshots().since_last().entries;
    trio.ticks(12);
    assert_eq!([0, 1, 2].map(|node| keys(&trio, node)), [0; 3]);
    let (entries, goes) = (trio.replica(0).snapshots().since_last().entries - before, (KEYS / REMOVALS_MAX) as u64);
    assert!((goes..goes + 20).contains(&entries), "{entries} entries");
}

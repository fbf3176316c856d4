//! Replicas that restart from copies of their directories.

use super::history::restarted;
use super::*;

/// Replicas with these logs, of which those in `copies` are copies.
fn trio(logs: [&[u64]; 3], copies: &[u64]) -> Trio {
    let groups = logs.iter().zip(1..).map(|(log, number)| restarted(number, &[1, 2, 3], log));
    let mut trio = Trio::of_groups(groups.collect());
    for number in copies {
        trio.of(*number).note_copy();
    }
    trio
}

fn leaders(trio: &mut Trio) -> Vec<u64> {
    (1..=3).filter(|number| trio.of(*number).leads_surely()).collect()
}

#[test]
fn a_copy_waits_for_the_replica_that_has_the_acknowledged_entries() {
    // The copy is once the one that would vote, and once the one that would be elected.
    for copy in [1, 2] {
        let mut trio = trio([&[6], &[6], &[6, 7, 7]], &[copy]);
        trio.cut_off = Some(3);
        trio.tick(5 * ELECTION);
        assert!(leaders(&mut trio).is_empty());
        trio.cut_off = None;
        trio.tick(2 * ELECTION);
        assert_eq!(leaders(&mut trio), [3], "the first two time out earlier, and still lose");
        assert!(!trio.of(copy).is_unconfirmed_copy());
    }
}

#[test]
fn a_cluster_whose_directories_were_all_moved_elects_the_most_complete_log() {
    let mut trio = trio([&[6], &[6, 7], &[6]], &[1, 2, 3]);
    trio.tick(2 * ELECTION);
    assert_eq!(leaders(&mut trio), [2]);

    // They have caught up, so a majority is enough again.
    trio.cut_off = Some(2);
    trio.tick(2 * ELECTION);
    assert_eq!(leaders(&mut trio), [1]);
}

#[test]
fn a_copy_of_the_only_voter_elects_itself() {
    let mut group = restarted(1, &[1], &[6]);
    group.note_copy();
    let mut trio = Trio::of_groups(vec![group]);
    trio.tick(ELECTION);
    assert!(trio.of(1).leads_surely() && !trio.of(1).is_unconfirmed_copy());
}

//! A node that restarts from a rolled-back data directory.

use super::*;

fn found(trio: &mut Trio, node: usize) -> Vec<(Term, LogIndex)> {
    let found = trio.engines[node].take_actions().into_iter().filter_map(|action| match action {
        NodeAction::OldCopy(copy) => Some((copy.had.term, copy.had.index)),
        _ => None,
    });
    found.collect()
}

/// Restarts the node with its log truncated at that index.
fn roll_back(trio: &mut Trio, node: usize, end: LogIndex, term: Term) {
    let group = trio.replica(node).group();
    let entry = |index| {
        let (term, data) = group.entry(index).unwrap();
        LogEntry { index, term, kind: 0, data }
    };
    let entries = (6..=end.0).map(|index| entry(LogIndex(index))).collect();
    let hard_state = HardState { term, vote: ReplicaId(0), commit: LogIndex(5) };
    trio.engines[node] = trio.engine(node, hard_state, entries);
    for other in (0..3).filter(|other| *other != node) {
        trio.engines[other].peer_lost(&name(node), false);
        trio.engines[other].peer_connected(&name(node));
        trio.engines[other].peer_understands(&name(node), Level::NEWEST);
    }
}

#[test]
fn who_has_less_than_it_acknowledged_is_told_before_all_else_and_falls_silent() {
    let mut trio = Trio::led(second(), true);
    let (end, term) = (trio.replica(2).group().last_index(), trio.replica(2).group().term());
    for number in 0..5 {
        trio.write(0, &number.to_string());
    }
    trio.ticks(8);
    roll_back(&mut trio, 2, end, term);
    trio.ticks(1);
    let committed = trio.replica(0).group().committed();
    assert_eq!(found(&mut trio, 2)[0], (term, committed));
    assert!(trio.engines[2].peer_names().next().is_none());
    assert!(found(&mut trio, 0).is_empty() && found(&mut trio, 1).is_empty());
}

#[test]
fn a_term_that_is_gone_gives_a_copy_away_too() {
    let mut trio = Trio::led(second(), true);
    trio.ticks(8);
    let (end, term) = (trio.replica(2).group().last_index(), trio.replica(2).group().term());
    roll_back(&mut trio, 2, end, Term(term.0 - 1));
    trio.ticks(1);
    assert_eq!(found(&mut trio, 2)[0].0, term);
}

#[test]
fn a_crash_is_no_old_copy_nor_are_all_nodes_of_one_backup() {
    let mut trio = Trio::led(second(), true);
    for number in 0..5 {
        trio.write(0, &number.to_string());
    }
    trio.ticks(8);
    let (end, term) = (trio.replica(2).group().last_index(), trio.replica(2).group().term());
    roll_back(&mut trio, 2, end, term);
    trio.ticks(8);
    assert!((0..3).all(|node| found(&mut trio, node).is_empty()));
    // All nodes are rolled back to the same index.
    let early = LogIndex(end.0 - 3);
    (0..3).for_each(|node| roll_back(&mut trio, node, early, term));
    trio.ticks(60);
    assert!((0..3).all(|node| found(&mut trio, node).is_empty()));
    assert_eq!(trio.leaders().len(), 1);
}

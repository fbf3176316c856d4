//! A node that restarts from a rolled-back data directory.

use super::*;
use crate::consensus::{HardState, LogEntry};
use crate::protocol::internal::frame::Kind;
use crate::topology::{LogIndex, ReplicaId, Term};

fn found(trio: &Cluster, node: usize) -> Vec<(Term, LogIndex)> {
    let found = trio.nodes[node].actions.iter().filter_map(|action| match action {
        NodeAction::OldCopy(copy) => Some((copy.had.term, copy.had.index)),
        _ => None,
    });
    found.collect()
}

/// Restarts the node with its log truncated at that index.
fn roll_back(trio: &mut Cluster, node: usize, end: LogIndex, term: Term) {
    let group = trio.replica(node, A).group();
    let entry = |index| {
        let (term, data) = group.entry(index).unwrap();
        LogEntry { index, term, kind: 0, data }
    };
    let entries = (6..=end.0).map(|index| entry(LogIndex(index))).collect();
    let hard_state = HardState { term, vote: ReplicaId(0), commit: LogIndex(5) };
    trio.restart(node, (hard_state, entries));
}

#[test]
fn who_has_less_than_it_acknowledged_is_told_before_all_else_and_falls_silent() {
    let mut trio = Cluster::trio();
    let (end, term) = (trio.replica(2, A).group().last_index(), trio.replica(2, A).group().term());
    for number in 0..5 {
        trio.write(0, &["SET", "k", &number.to_string()]);
    }
    trio.ticks(8);
    roll_back(&mut trio, 2, end, term);
    trio.ticks(1);
    let committed = trio.replica(0, A).group().committed();
    assert_eq!(found(&trio, 2)[0], (term, committed));
    let write = trio.write(2, &["SET", "k", "v"]);
    trio.ticks(80);
    assert!(trio.nodes[2].proxy.heard.is_empty(), "{:?}", trio.refusal(write));
    assert!(trio.carried(2, 0).iter().all(|(kind, _)| *kind != Kind::Raft));
    assert!(found(&trio, 0).is_empty() && found(&trio, 1).is_empty());
}

#[test]
fn a_term_that_is_gone_gives_a_copy_away_too() {
    let mut trio = Cluster::trio();
    trio.ticks(8);
    let (end, term) = (trio.replica(2, A).group().last_index(), trio.replica(2, A).group().term());
    roll_back(&mut trio, 2, end, Term(term.0 - 1));
    trio.ticks(1);
    assert_eq!(found(&trio, 2)[0].0, term);
}

#[test]
fn a_crash_is_no_old_copy_nor_are_all_nodes_of_one_backup() {
    let mut trio = Cluster::trio();
    for number in 0..5 {
        trio.write(0, &["SET", "k", &number.to_string()]);
    }
    trio.ticks(8);
    let (end, term) = (trio.replica(2, A).group().last_index(), trio.replica(2, A).group().term());
    roll_back(&mut trio, 2, end, term);
    trio.ticks(8);
    assert!((0..3).all(|node| found(&trio, node).is_empty()));
    // All nodes are rolled back to the same index.
    let early = LogIndex(end.0 - 3);
    (0..3).for_each(|node| roll_back(&mut trio, node, early, term));
    trio.ticks(60);
    assert!((0..3).all(|node| found(&trio, node).is_empty()));
    assert_eq!(trio.leaders(A).len(), 1);
}

#[test]
fn c6_no_engine_votes_before_all_have_checked_what_the_node_acknowledged() {
    let mut trio = Cluster::new(3, 2, EngineOptions::default());
    trio.write(0, &["SET", &trio.key_of(A), "v"]);
    trio.ticks(8);
    // Only the first node is left to tell the third, and it knows only of the shard that it led.
    [0, 2].into_iter().for_each(|other| trio.separate(1, other));
    trio.restart(2, Default::default());
    trio.nodes[2].stall(A);
    trio.ticks(100);
    assert!(!trio.leaders(B).contains(&0), "it was elected with the vote of a rolled-back directory");
    assert!(found(&trio, 2).is_empty());
    trio.nodes[2].resume();
    trio.ticks(100);
    assert!(!found(&trio, 2).is_empty() && !trio.leaders(B).contains(&0));
}

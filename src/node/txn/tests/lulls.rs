//! Lulls: what they hold back, and how they share the time with transactions.

use super::*;
use crate::protocol::internal::lull::LullRequest;

const LENGTH: Duration = Duration::from_millis(40);

impl Leader {
    /// Returns the reply, if it comes at once.
    fn ask_lull(&mut self, client: u64, id: u64, request: LullRequest) -> Option<&str> {
        self.txn.ask_lull(request, ticket(client, id), self.now);
        self.with(|txn, context| txn.work(LogIndex(0), context));
        self.replies.get(&id).map(String::as_str)
    }
}

#[test]
fn a_lull_lets_running_work_finish_and_holds_new_work_until_its_last_reader_is_done() {
    let (mut a, mut b) = pair_deciding();
    assert_eq!(a.ask_lull(1, 101, LullRequest::Begin(LENGTH)), Some(":40"));
    assert_eq!(a.ask_lull(2, 102, LullRequest::Begin(LENGTH)), Some(":40"));
    assert_eq!(a.ask_lull(1, 103, LullRequest::Hold(LENGTH)), None);
    a.add(2);
    a.tell(&mut b);
    b.commit();
    b.tell(&mut a);
    a.commit();
    assert_eq!(a.replies[&103], ":40");
    for client in [1, 2] {
        assert!(a.log.is_empty() && a.keyspace.ledger().locks().is_empty(), "the second transaction waits");
        a.ask_lull(client, 110 + client, LullRequest::End);
    }
    assert!(!a.log.is_empty());
    settle(&mut a, &mut b, "3");
}

#[test]
fn a_lull_ends_by_itself_and_the_next_waits_as_long_again() {
    let (mut a, mut b) = pair_deciding();
    a.ask_lull(1, 101, LullRequest::Begin(LENGTH));
    a.tick(LENGTH / 4);
    a.ask_lull(1, 102, LullRequest::Hold(LENGTH));
    a.tick(LENGTH / 2);
    assert_eq!(a.replies[&102], ":10", "work that does not finish gets half of the time, and the lull has not grown");
    assert_eq!(a.ask_lull(2, 103, LullRequest::Begin(LENGTH)), None, "too little is left");
    a.tick(LENGTH / 4);
    a.tick(LENGTH * 3 / 4);
    assert!(!a.txn.stands_still() && !a.replies.contains_key(&103));
    a.tick(LENGTH / 4);
    assert_eq!(a.replies[&103], ":40");
    settle(&mut a, &mut b, "1");
}

#[test]
fn a_deposed_leader_refuses_the_requests_that_wait() {
    let (mut a, _) = pair_deciding();
    a.ask_lull(1, 101, LullRequest::Hold(LENGTH));
    a.ask_lull(2, 102, LullRequest::Begin(LENGTH * 4));
    a.txn.reset(None, false);
    a.with(|_, _| ());
    assert_eq!(a.refused.iter().filter(|reason| **reason == RefusalReason::NotLeader).count(), 2);
    assert!(!a.txn.stands_still());
}

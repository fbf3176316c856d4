//! Nodes whose wall clocks are wrong.

use super::*;

#[test]
fn r8_a_node_far_off_the_median_clock_does_not_lead_unless_nobody_else_can() {
    for off_ms in [-60_000, 60_000] {
        let mut trio = Cluster::trio();
        trio.nodes[0].off_ms = off_ms;
        trio.ticks(300);
        assert!(trio.nodes[0].supervisor.clocks().is_far() && trio.leaders(A) != [0], "it hands over what it leads");
        let (leader, other) = if trio.leaders(A) == [1] { (1, 2) } else { (2, 1) };
        assert_eq!(trio.nodes[leader].supervisor.clocks().off_ms(), 0);
        // Its election timeout expires first, but it lets the others campaign.
        trio.separate(leader, 0);
        trio.separate(leader, other);
        trio.ticks(100);
        let leaders = trio.leaders(A);
        assert!(leaders.contains(&other) && !leaders.contains(&0), "{off_ms}: {leaders:?}");
        // The third is back and the second is down: only the node with this clock has all committed entries.
        let done = trio.write(other, &["SET", "k", "1"]);
        trio.exchange();
        assert_eq!(trio.reply(done), Some("+OK\r\n"));
        trio.cut.clear();
        trio.separate(other, 0);
        trio.separate(other, leader);
        trio.ticks(600);
        assert!(trio.leaders(A).contains(&0), "{off_ms}: {:?}", trio.leaders(A));
        // Once its clock is fixed, it may keep the leadership.
        trio.nodes[0].off_ms = 0;
        trio.cut.clear();
        trio.ticks(300);
        assert!(!trio.nodes[0].supervisor.clocks().is_far() && trio.leaders(A).len() == 1);
    }
}

#[test]
fn r8_where_only_wrong_clocks_are_left_one_of_them_leads_after_a_while() {
    let mut trio = Cluster::trio();
    (trio.nodes[1].off_ms, trio.nodes[2].off_ms) = (60_000, -60_000);
    trio.ticks(300);
    assert!(
        trio.leaders(A) == [0]
            && trio.nodes[1].supervisor.clocks().is_far()
            && trio.nodes[2].supervisor.clocks().is_far()
    );
    for follower in [1, 2] {
        // A replica that does not campaign must still forget a leader that is gone.
        let group = trio.nodes[follower].engine(A).replica_mut(A).unwrap().group_mut();
        group.stand_back(true);
        (0..100).for_each(|_| group.tick());
        assert_eq!(group.leader(), None);
    }
    trio.separate(0, 1);
    trio.separate(0, 2);
    trio.ticks(600);
    assert!(trio.leaders(A).iter().any(|leader| *leader > 0), "{:?}", trio.leaders(A));
}

//! Where nodes are sought, who is taken for them, and when a connection that works is left.

use super::*;

const ELSEWHERE: &str = "127.0.0.1:9";

/// Another revision of the catalog, in which the first node is like this.
fn relearn(w: &mut World, change: impl FnOnce(&mut crate::topology::NodeRecord)) {
    let mut catalog = Catalog::clone(&w.catalog);
    catalog.revision = catalog.revision.next();
    change(catalog.nodes.get_mut(&NodeName::new("n1")).unwrap());
    w.catalog = Arc::new(catalog);
    w.frontend.learn_catalog(&w.catalog.clone());
    w.turn();
}

/// The first node says who it is.
fn welcome(w: &mut World, cluster: Option<ClusterId>, incarnation: Incarnation) -> bool {
    w.cut(0);
    w.tick(100);
    w.frontend.node_connected(NodeIndex(0));
    // It answers for itself here.
    let greeting = take(w.frontend.node_output(NodeIndex(0)), usize::MAX).len();
    w.frontend.node_sent(NodeIndex(0), greeting);
    let welcome = Welcome {
        cluster,
        node: NodeName::new("n1"),
        incarnation,
        keeps_leases: false,
        start: None,
        release: Release::own(),
    };
    let json = serde_json::to_vec(&welcome).unwrap();
    w.feed(0, |out| put_message(out, Kind::Welcome, |out| out.extend(json)));
    is_up(w)
}

fn is_up(w: &World) -> bool {
    w.frontend.routing().node(NodeIndex(0)).up
}

#[test]
fn a_node_that_is_gone_is_sought_at_both_addresses_by_turns() {
    let mut w = World::new();
    w.frontend.seed_nodes([(NodeName::new("n1"), ELSEWHERE.to_owned(), None)]);
    assert!(is_up(&w), "a connection that works is not touched by a file");
    let accepted = w.catalog.addr(&NodeName::new("n1")).unwrap().to_owned();
    w.frontend.node_lost(NodeIndex(0), &LinkError::Socket("cut".into()));
    let mut tried = Vec::new();
    for _ in 0..100 {
        w.now = w.now + Duration::from_millis(100);
        w.frontend.tick(w.now, LogTime(1));
        for order in w.frontend.take_actions() {
            if let Action::Connect(NodeIndex(0), addr) = order {
                tried.push(addr);
                w.frontend.node_lost(NodeIndex(0), &LinkError::Socket("refused".into()));
            }
        }
    }
    assert_eq!(tried[..4], [&accepted, ELSEWHERE, &accepted, ELSEWHERE]);
}

#[test]
fn a_connection_that_works_stays_until_the_node_answers_elsewhere() {
    let mut w = World::new();
    let c = w.client();
    w.answers_elsewhere = false;
    relearn(&mut w, |node| node.addr = ELSEWHERE.to_owned());
    let live = |w: &mut World| {
        (0..50).for_each(|_| {
            w.tick(100);
            w.push_status(0);
        });
    };
    live(&mut w);
    assert!(is_up(&w) && w.sounded.len() > 1 && w.sounded.iter().all(|addr| addr == ELSEWHERE), "{:?}", w.sounded);
    w.send(c, &["SET", &key_of(0, 1), "1"]);
    let set = w.take(0);
    w.reply(0, &set, 11, "+OK\r\n");
    assert_eq!(w.read(c), "+OK\r\n");
    w.answers_elsewhere = true;
    live(&mut w);
    let asked = w.sounded.len();
    live(&mut w);
    assert!(is_up(&w) && w.sounded.len() == asked, "it is there now");
}

#[test]
fn a_stranger_with_the_nodes_name_is_not_used() {
    let mut w = World::new();
    let (ours, known) = (Some(ClusterId(7)), Incarnation(1));
    relearn(&mut w, |node| node.incarnation = Some(known));
    assert!(welcome(&mut w, ours, known) && welcome(&mut w, None, known), "it may not have heard of the cluster yet");
    assert!(!welcome(&mut w, None, Incarnation(2)));
    // One of the cluster may have taken the node's place, of which this proxy has yet to hear.
    assert!(welcome(&mut w, ours, Incarnation(2)));
    let status = |revision| NodeStatus { revision, ..NodeStatus::default() };
    let newer = status(w.catalog.revision.next());
    w.feed(0, |out| newer.put(out));
    assert!(is_up(&w));
    let same = status(w.catalog.revision);
    w.feed(0, |out| same.put(out));
    assert!(!is_up(&w), "it has heard of nothing new, and is not the node");
    assert!(welcome(&mut w, ours, Incarnation(2)));
    relearn(&mut w, |node| node.incarnation = Some(Incarnation(2)));
    let same = status(w.catalog.revision);
    w.feed(0, |out| same.put(out));
    assert!(is_up(&w));
}

#[test]
fn a_stranger_that_was_there_before_the_catalog_is_found_out() {
    let mut w = World::new();
    assert!(welcome(&mut w, None, Incarnation(2)), "nobody knows the node's directory yet");
    let status = |w: &World| NodeStatus { revision: w.catalog.revision, ..NodeStatus::default() };
    let first = status(&w);
    w.feed(0, |out| first.put(out));
    assert!(is_up(&w));
    relearn(&mut w, |node| node.incarnation = Some(Incarnation(1)));
    let next = status(&w);
    w.feed(0, |out| next.put(out));
    assert!(!is_up(&w));
}

#[test]
fn the_last_answer_on_a_draining_connection_may_name_an_unknown_shard() {
    let mut w = World::new();
    let client = w.client();
    let key = key_of(0, 1);
    w.send(client, &["APPEND", &key, "one"]);
    let write = w.take(0);
    w.frontend.with_nodes(|nodes, _| nodes.links[NodeIndex(0)].leaving = true);
    w.redirect(0, &write, Some(moves::at(&key, 3, 9)));
    (0..30).for_each(|_| w.tick(100));
    let reply = w.read(client);
    assert!(crate::protocol::errors::is_not_executed(&reply.as_bytes()[1..]), "{reply}");
    w.nothing_left();
}

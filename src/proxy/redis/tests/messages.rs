//! Clients that listen, and groups that come and go meanwhile.

use super::*;

impl World {
    /// A server sends a message on all connections that listen there.
    fn says(&mut self, addr: &str, words: &[&str]) {
        let message = format!("*{}\r\n{}", words.len(), words.iter().map(|word| bulk(word)).collect::<String>());
        let listening = self.sockets.iter().filter(|(_, socket)| socket.addr == addr && socket.listens);
        for node in listening.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.frontend.node_data(NodeIndex(node), message.as_bytes());
        }
        self.turn();
    }

    fn feeds(&self, addr: &str) -> usize {
        self.sockets.values().filter(|socket| socket.addr == addr && socket.listens).count()
    }
}

#[test]
fn servers_count_each_subscriber_and_one_feed_delivers() {
    let mut world = World::new();
    let clients = [(); 3].map(|()| world.client());
    for client in clients {
        assert_eq!(world.asks(client, "SUBSCRIBE c"), "*3 $9 subscribe $1 c :1");
    }
    assert_eq!([world.feeds("h:1"), world.feeds("h:3")], [3, 3]);
    assert_eq!(world.done("h:1"), ["subscribe c"; 3]);
    world.asks(clients[0], "UNSUBSCRIBE c");
    assert_eq!(world.done("h:1"), ["unsubscribe c"]);
    world.says("h:1", &["message", "c", "hello"]);
    let message = "*3 $7 message $1 c $5 hello";
    assert_eq!(clients.map(|client| world.heard(client)), ["", message, message]);
}

#[test]
fn clients_may_share_one_connection_to_each_group() {
    let mut state = ServerState::default();
    state.redis_shards.shares_subscriptions = true;
    let mut world = World::with_state(FILE, WorkerLimits::default(), state);
    let clients: Vec<ClientId> = (0..50).map(|_| world.client()).collect();
    for client in &clients {
        assert_eq!(world.asks(*client, "SUBSCRIBE c d"), "*3 $9 subscribe $1 c :1 *3 $9 subscribe $1 d :2");
    }
    assert_eq!([world.feeds("h:1"), world.feeds("h:2"), world.feeds("h:3")], [1, 0, 1]);
    assert_eq!(world.done("h:3"), ["subscribe c", "subscribe d"], "once for all");
    world.says("h:3", &["message", "c", "hello"]);
    assert!(clients.iter().all(|client| world.heard(*client) == "*3 $7 message $1 c $5 hello"));
    for client in &clients[1..] {
        assert_eq!(
            world.asks(*client, "UNSUBSCRIBE c none"),
            "*3 $11 unsubscribe $1 c :1 *3 $11 unsubscribe $4 none :1"
        );
    }
    assert_eq!(world.done("h:1").len(), 2, "one listens still");
    world.frontend.client_broke(clients[0]);
    world.turn();
    assert_eq!(world.done("h:1"), ["unsubscribe c"]);
    world.says("h:1", &["message", "c", "late"]);
    assert!(clients[1..].iter().all(|client| world.heard(*client).is_empty()));
}

#[test]
fn the_answer_comes_when_no_message_can_be_missed_any_more() {
    let mut world = World::new();
    let client = world.client();
    world.server("h:3").frozen = true;
    world.send(client, "SUBSCRIBE c\nPING x");
    world.pass(500);
    assert_eq!(world.heard(client), "", "messages may be published there");
    world.thaw("h:3");
    world.turn();
    assert_eq!(world.heard(client), "*3 $9 subscribe $1 c :1 *2 $4 pong $1 x");
    assert!(world.asks(client, "SUBSCRIBE secret").starts_with("-NOPERM"));
    assert_eq!(world.asks(client, "SSUBSCRIBE c"), "*3 $10 ssubscribe $1 c :1", "these are counted apart");
}

#[test]
fn who_may_have_missed_a_message_is_disconnected_when_its_group_is_back() {
    let mut world = World::new();
    let (client, other) = (world.client(), world.client());
    world.asks(client, "SUBSCRIBE c");
    world.pass(3_000);
    world.server("h:3").dead = true;
    world.break_server("h:3");
    world.pass(500);
    world.says("h:1", &["message", "c", "1"]);
    assert_eq!(world.heard(client), "*3 $7 message $1 c $1 1", "the other group goes on");
    world.send(other, "PSUBSCRIBE c*");
    world.pass(1_200);
    assert_eq!(world.heard(other), "*3 $10 psubscribe $2 c* :1", "a group without a leader is not waited for for long");
    assert!(world.closed.is_empty());
    world.fail_over("h:3", "h:4");
    world.pass(1_500);
    assert_eq!(world.closed, [client, other]);
    let again = world.client();
    assert_eq!(world.asks(again, "SUBSCRIBE c"), "*3 $9 subscribe $1 c :1");
    world.says("h:4", &["message", "c", "2"]);
    assert_eq!(world.heard(again), "*3 $7 message $1 c $1 2");
}

#[test]
fn a_server_that_hangs_does_not_keep_clients_from_listening_to_others() {
    let mut world = World::new();
    let client = world.client();
    // Groups are waited for longer when a proxy has just begun.
    world.pass(3_000);
    world.server("h:3").frozen = true;
    world.send(client, "SUBSCRIBE c");
    world.pass(2_300);
    assert_eq!(world.heard(client), "*3 $9 subscribe $1 c :1");
    world.says("h:1", &["message", "c", "1"]);
    assert_eq!(world.heard(client), "*3 $7 message $1 c $1 1");
    assert!(world.closed.is_empty());
    world.thaw("h:3");
    world.pass(3_000);
    assert_eq!(world.closed, [client], "it may have missed something there");
}

#[test]
fn without_a_feed_clients_are_told_why() {
    let mut world = World::new();
    let client = world.client();
    world.server("h:1").refuses_connections = Some("ERR max number of clients reached");
    world.send(client, "SUBSCRIBE c");
    world.pass(10_500);
    let heard = world.heard(client);
    assert!(heard.starts_with("-UNAVAILABLE") && heard.contains("h:1: ") && heard.contains("max number"), "{heard}");
    assert_eq!(world.asks(client, "GET k"), "$-1");
}

#[test]
fn who_does_not_read_its_messages_is_disconnected() {
    let mut world = World::new();
    let (slow, good) = (world.client(), world.client());
    assert!(world.asks(slow, "SUBSCRIBE c").ends_with(":1") && world.asks(good, "SUBSCRIBE c").ends_with(":1"));
    let (feed, payload) = (*world.sockets.iter().find(|(_, socket)| socket.listens).unwrap().0, "x".repeat(1 << 20));
    let message = format!("*3\r\n{}{}{}", bulk("message"), bulk("c"), bulk(&payload));
    for _ in 0..40 {
        world.frontend.node_data(NodeIndex(feed), message.as_bytes());
        // One of them reads.
        let bytes = world.frontend.client_output(good).map_or(0, |output| output.waiting_bytes());
        world.frontend.client_sent(good, bytes);
    }
    world.turn();
    assert_eq!(world.closed, [slow]);
}

#[test]
fn feeds_are_asked_for_a_sign_of_life_and_closed_when_nobody_listens() {
    let mut world = World::new();
    let client = world.client();
    world.asks(client, "SUBSCRIBE c");
    world.pass(25_000);
    assert!(world.closed.is_empty() && world.feeds("h:1") == 1, "a quiet one stays");
    let feed = *world.sockets.iter().find(|(_, socket)| socket.listens && socket.addr == "h:1").unwrap().0;
    world.sockets.get_mut(&feed).unwrap().cut = true;
    world.pass(25_000);
    assert_eq!(world.closed, [client], "a dead one is noticed");
    world.pass(70_000);
    assert_eq!(world.feeds("h:1") + world.feeds("h:3"), 0);
}

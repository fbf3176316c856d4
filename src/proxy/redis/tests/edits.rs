//! Files that are edited while clients ask.

use super::*;

#[test]
fn servers_that_go_answer_what_they_have() {
    let (a, b) = keys();
    let mut world = World::new();
    let client = world.client();
    world.server("h:1").frozen = true;
    world.send(client, &format!("INCR {a}\nSET {b} 1"));
    world.fail_over("h:1", "h:2");
    world.frontend.follow(&config(&FILE.replace("['h:1', 'h:2']", "['h:2']").replace("version = 1", "version = 2")));
    world.turn();
    world.server("h:1").replica = false;
    world.thaw("h:1");
    world.pass(300);
    assert_eq!(world.heard(client), ":1 +OK");
    assert!(world.sockets.values().all(|socket| socket.addr != "h:1"), "then its connections are closed");
    assert_eq!(world.asks(client, &format!("SET {a} 5\nGET {a}")), "+OK $1 5");
    assert_eq!(world.done("h:2").len(), 2);
}

#[test]
fn clients_wait_on_though_their_server_has_the_place_of_another_groups_old_leader() {
    let (a, b) = keys();
    let mut world = World::new();
    let client = world.client();
    // All servers of the first group are others now, and do not answer yet.
    let moved = FILE.replace("['h:1', 'h:2']", "['h:8']").replace("version = 1", "version = 2");
    world.frontend.follow(&config(&moved));
    world.pass(100);
    world.servers.insert("h:5".to_owned(), Server { replica: true, ..Server::default() });
    world.frontend.follow(&config(&moved.replace("'h:4'", "'h:4', 'h:5'").replace("version = 2", "version = 3")));
    world.pass(100);
    world.fail_over("h:3", "h:5");
    world.pass(2_500);
    world.send(client, &format!("BLPOP {b} 0"));
    let waits = |world: &World| world.sockets.values().any(|socket| socket.addr == "h:5" && socket.blocked.is_some());
    assert!(waits(&world));
    world.servers.insert("h:8".to_owned(), Server::default());
    world.pass(2_500);
    let other = world.client();
    assert_eq!(world.asks(other, &format!("SET {a} 1")), "+OK", "the first group has a leader again");
    assert!(waits(&world) && world.heard(client).is_empty());
}

#[test]
fn a_shard_more_takes_its_slots_at_once() {
    let mut world = World::new();
    let more = format!("{FILE}[[shard]]\nname = 'c'\nkind = 'redis'\nservers = ['h:7']\n")
        .replace("version = 1", "version = 2");
    world.servers.insert("h:7".to_owned(), Server::default());
    world.frontend.follow(&config(&more));
    world.pass(50);
    let client = world.client();
    let key = (0..).map(|i| format!("k{i}")).find(|k| Slot::of_key(k.as_bytes()).number() > 11_000).unwrap();
    assert_eq!(world.asks(client, &format!("SET {key} 1")), "+OK");
    assert_eq!(world.done("h:7").len(), 1);
    // What waits for a shard that is taken away goes to the next owner of its slot.
    world.server("h:7").dead = true;
    world.break_server("h:7");
    world.send(client, &format!("SET {key} 2"));
    world.frontend.follow(&config(&FILE.replace("version = 1", "version = 3")));
    world.pass(50);
    assert_eq!(world.heard(client), "+OK");
    assert_eq!(world.done("h:3"), [format!("SET {key} 2")]);
}

#[test]
fn what_waits_with_several_keys_is_given_up_where_they_part() {
    let c = "[[shard]]\nname = 'c'\nkind = 'redis'\nservers = ['h:7']\n";
    let mut world = World::with(&format!("{FILE}{c}"), WorkerLimits::default());
    // Keys of the group in the middle, of which the neighbours get one half each.
    let of = |first: u16, last: u16| {
        let is_there = move |key: &String| (first..=last).contains(&Slot::of_key(key.as_bytes()).number());
        (0..).map(|i| format!("k{i}")).filter(is_there)
    };
    let (low, high, first) =
        (of(5500, 8191).next().unwrap(), of(8192, 10_900).next().unwrap(), of(0, 5000).next().unwrap());
    let near = of(5500, 8191).nth(1).unwrap();
    world.server("h:3").dead = true;
    world.break_server("h:3");
    let parted = [
        format!("MSET {low} 1 {high} 1"),
        format!("DEL {first} {low} {high}"),
        format!("MULTI\nSET {low} 1\nSET {high} 1\nEXEC"),
    ];
    let parted = parted.map(|lines| {
        let client = world.client();
        world.send(client, &lines);
        client
    });
    let together = world.client();
    world.send(together, &format!("MSET {low} 2 {near} 2"));
    assert_eq!(world.done("h:1"), [format!("DEL {first}")]);
    let (before_b, _) = FILE.split_once("[[shard]]\nname = 'b'").unwrap();
    world.frontend.follow(&config(&format!("{before_b}{c}").replace("version = 1", "version = 2\nremap = true")));
    world.pass(50);
    for client in parted {
        let heard = world.heard(client);
        assert!(heard.contains("-UNAVAILABLE") || heard.contains("-PARTIAL"), "{heard}");
    }
    assert_eq!(world.heard(together), "+OK");
    assert_eq!(world.done("h:1"), [format!("MSET {low} 2 {near} 2")]);
    assert_eq!(world.done("h:7"), Vec::<String>::new());
    assert_eq!(world.frontend.core().backpressure.waiting(), (0, 0));
}

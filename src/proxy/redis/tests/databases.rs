//! Clients that select a database.

use super::*;

#[test]
fn each_client_reads_and_writes_its_database() {
    let (a, b) = keys();
    let mut world = World::new();
    let (client, other) = (world.client(), world.client());
    world.send(client, &format!("SET {a} 0\nSELECT 3\nSET {a} 3\nSET {b} 3\nGET {a}"));
    world.pass(50);
    assert_eq!(world.heard(client), "+OK +OK +OK +OK $1 3");
    assert_eq!(world.asks(other, &format!("GET {a}\nGET {b}")), "$1 0 $-1");
    assert_eq!(
        world.asks(client, &format!("WATCH {a}\nMULTI\nMGET {a}\nEXEC\nDBSIZE")),
        "+OK +OK +QUEUED *1 *1 $1 3 :2"
    );
    // Further clients find it selected.
    let connects: usize = world.servers.values().map(|server| server.connects).sum();
    for _ in 0..20 {
        let client = world.client();
        assert_eq!(world.asks(client, &format!("SELECT 3\nGET {b}\nSELECT 0\nGET {b}")), "+OK $1 3 +OK $-1");
    }
    assert_eq!(world.servers.values().map(|server| server.connects).sum::<usize>(), connects);
    world.fail_over("h:1", "h:2");
    world.break_server("h:1");
    world.pass(500);
    assert_eq!(world.asks(client, &format!("GET {a}\nINCR {a}\nRESET\nGET {a}")), "$1 3 :4 +RESET $1 0");
    world
        .frontend
        .follow(&config(&FILE.replace("version = 1", "version = 2\nremap = true").replace("name = 'b'", "name = 'c'")));
    world.pass(500);
    assert_eq!(world.asks(client, &format!("SELECT 3\nGET {a}\nSET {b} 4\nGET {b}")), "+OK $1 4 +OK $1 4");
    world.frontend.client_broke(client);
    world.pass(61_000);
    assert!(world.sockets.values().all(|socket| socket.database == 0), "nobody uses it any more");
}

#[test]
fn what_is_counted_does_not_grow_with_databases_that_come_and_go() {
    let (a, _) = keys();
    let mut world = World::new();
    let client = world.client();
    let mut counted = Vec::new();
    for _ in 0..3 {
        world.send(client, &format!("SELECT 3\nGET {a}\nSELECT 0"));
        world.pass(61_500);
        assert_eq!(world.heard(client), "+OK $-1 +OK");
        counted.push(world.frontend.core().env.stats().reads().len());
    }
    assert_eq!(counted, [1, 1, 1]);
}

#[test]
fn a_database_that_a_server_does_not_have_is_refused() {
    let (a, _) = keys();
    let mut world = World::new();
    let client = world.client();
    for _ in 0..2 {
        world.send(client, &format!("SELECT 16\nSET {a} 1"));
        world.pass(50);
        assert_eq!(world.heard(client), "-ERR DB index is out of range +OK");
        assert!(
            world.frontend.core().env.stats().nodes().iter().all(|server| server.up.get() == 1),
            "they are up all the same"
        );
    }
    let connects: usize = world.servers.values().map(|server| server.connects).sum();
    for _ in 0..20 {
        let client = world.client();
        assert_eq!(world.asks(client, "SELECT 16"), "-ERR DB index is out of range");
    }
    world.pass(5_000);
    assert_eq!(world.servers.values().map(|server| server.connects).sum::<usize>(), connects, "it was told once");
    assert_eq!(world.asks(client, &format!("SELECT -1\nSELECT x\nGET {a}")), {
        "-ERR DB index is out of range -ERR value is not an integer or out of range $1 1"
    });
}

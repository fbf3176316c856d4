//! What clients are told that servers can do.

use super::*;

const NO_HELLO: &str = "ERR unknown command 'HELLO'";

#[test]
fn the_lowest_version_and_the_weakest_promise_are_told() {
    let mut world = World::new();
    let client = world.client();
    let told = |world: &mut World| {
        let heard = world.asks(
            client,
            "INFO server\nINFO memory\nINFO persistence\nHELLO 2\nCONFIG GET maxmemory-policy appendfsync",
        );
        let field =
            |name: &str| heard.split_once(name).map(|(_, rest)| rest.split(' ').next().unwrap().to_owned()).unwrap();
        assert!(heard.ends_with("*2 $16 maxmemory-policy $11 allkeys-lru"), "{heard}");
        [field("redis_version:"), field("$7 version $"), field("maxmemory_policy:"), field("aof_enabled:")]
    };
    assert_eq!(told(&mut world), ["7.0.1", "5", "allkeys-lru", "0"]);
    world.server("h:4").about.version = Some("4.0.14");
    world.pass(61_000);
    assert_eq!(told(&mut world), ["4.0.14", "6", "allkeys-lru", "0"], "replicas may lead one day");
    let heard = world.asks(client, "CONFIG SET maxmemory-policy noeviction\nCONFIG SET maxmemory-policy allkeys-lru");
    assert!(heard.starts_with("-ERR CONFIG SET failed") && heard.ends_with("set it there +OK"), "{heard}");
}

#[test]
fn hello_3_is_refused_where_one_server_speaks_resp2_only() {
    let (a, b) = keys();
    let mut world = World::new();
    world.server("h:3").refuses_hello = Some(NO_HELLO);
    let client = world.client();
    let heard = world.asks(client, &format!("SET {a} 1\nHELLO 3 SETNAME x\nGET {a}\nGET {b}"));
    assert_eq!(heard, format!("+OK -{NO_HELLO} $1 1 $-1"));
    // Something before the server closes what it does not understand.
    let mut world = World::new();
    world.server("h:1").refuses_hello = Some("");
    let client = world.client();
    world.send(client, &format!("HELLO 3\nGET {a}"));
    world.pass(100);
    assert_eq!(world.heard(client), "-NOPROTO unsupported protocol version $-1");
}

#[test]
fn a_group_that_is_away_does_not_hold_up_hello() {
    let mut world = World::new();
    world.pass(3_000);
    for addr in ["h:3", "h:4"] {
        world.server(addr).dead = true;
        world.break_server(addr);
    }
    let client = world.client();
    assert!(world.asks(client, "HELLO 3").starts_with("%7"));
    for addr in ["h:1", "h:2"] {
        world.server(addr).dead = true;
        world.break_server(addr);
    }
    let client = world.client();
    world.send(client, "HELLO 3");
    world.pass(1_000);
    assert_eq!(world.heard(client), "");
    world.server("h:1").dead = false;
    world.pass(1_000);
    assert!(world.heard(client).starts_with("%7"), "it was waited for");
}

#[test]
fn who_was_promised_more_than_the_next_leader_can_is_disconnected() {
    let (a, _) = keys();
    let mut world = World::new();
    let (old, new) = (world.client(), world.client());
    assert!(world.asks(new, &format!("HELLO 3\nGET {a}")).ends_with("_"));
    world.server("h:2").refuses_hello = Some(NO_HELLO);
    world.fail_over("h:1", "h:2");
    world.send(old, &format!("SET {a} 1"));
    world.send(new, &format!("GET {a}"));
    world.pass(1_000);
    assert_eq!((world.heard(new), &world.closed[..]), (String::new(), &[new][..]));
    assert_eq!(world.asks(old, &format!("GET {a}")), "+OK $1 1");
}

#[test]
fn nothing_is_promised_before_all_groups_were_asked() {
    let (a, _) = keys();
    let mut world = World::new();
    for addr in ["h:1", "h:2"] {
        world.server(addr).dead = true;
        world.break_server(addr);
    }
    world.server("h:1").refuses_hello = Some(NO_HELLO);
    let clients = [world.client(), world.client(), world.client()];
    for (client, line) in clients.into_iter().zip(["HELLO 3", "SELECT 3", "SUBSCRIBE c"]) {
        world.send(client, line);
    }
    world.pass(1_200);
    assert_eq!(clients.map(|client| world.heard(client)), [""; 3], "the proxy has just begun");
    world.server("h:1").dead = false;
    world.pass(1_000);
    let heard = clients.map(|client| world.heard(client));
    assert_eq!(heard, [format!("-{NO_HELLO}"), "+OK".to_owned(), "*3 $9 subscribe $1 c :1".to_owned()]);
    assert_eq!(world.asks(clients[1], &format!("GET {a}")), "$-1");
}

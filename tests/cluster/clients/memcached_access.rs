//! The memcached port cannot bypass access control, and is refused where it cannot work.

use std::io::Write;

use pontoon::topology::password::PasswordHash;

use crate::support::memcached::{Client, start_proxy};
use crate::support::{Cluster, Process, config_text, free_ports};

fn log_in(address: &str, user: &str) -> Client {
    let mut client = Client::connect(address);
    assert_eq!(client.ask(&format!("set login 0 0 {}|{user} secret", user.len() + 7)), "STORED");
    client
}

#[test]
fn clients_log_in_and_are_held_to_their_rules() {
    let (hash, mut text) = (PasswordHash::of(b"secret").reveal(), config_text(1, &free_ports(1), &[&[1]]));
    text += "[[user]]\nname = \"default\"\nrules = \"off\"\n";
    for (name, rules) in [("shop", "~shop:* +@all -@dangerous"), ("viewer", "~* +@read")] {
        text += &format!("[[user]]\nname = \"{name}\"\nrules = \"on #{hash} {rules}\"\n");
    }
    let mut cluster = Cluster::start_with(1, &text, &[]);
    let address = start_proxy(&mut cluster, &["--memcached-flush"]);
    let mut nobody = Client::connect(&address);
    for line in
        ["get shop:k", "mg shop:k N0", "flush_all", "flush_all 1", "stats", "stats settings", "delete shop:k noreply"]
    {
        write!(nobody.0, "{line}\r\n").unwrap();
        assert_eq!(nobody.read_to("\r\n"), "CLIENT_ERROR unauthenticated", "{line}");
    }
    nobody.0.write_all(b"set shop:k 0 0 10\r\nshop wrong\r\n").unwrap();
    assert_eq!(nobody.read_to("\r\n"), "CLIENT_ERROR authentication failure");

    let (mut shop, mut viewer) = (log_in(&address, "shop"), log_in(&address, "viewer"));
    assert_eq!(shop.ask("get shop:k|set shop:k 0 0 1|v|md shop:k I"), "END|STORED|HD");
    for line in [
        "get shop:k other",
        "gat 0 shop:k other",
        "set other 0 0 1|v",
        "mg b3RoZXI= b v",
        "flush_all",
        "flush_all 1",
        "stats",
    ] {
        let reply = shop.ask(line);
        assert!(
            reply.starts_with("CLIENT_ERROR ") && reply.contains("permissions") && !reply.contains('|'),
            "{line}: {reply}"
        );
    }
    assert!(viewer.ask("mg shop:k T1").starts_with("CLIENT_ERROR "));
    assert_eq!(viewer.ask("mg shop:k v"), "VA 1 X|v", "who may not write does not win");
    assert_eq!(shop.ask("mg shop:k v"), "VA 1 X W|v");
    cluster.end();
}

#[test]
fn a_first_set_that_holds_a_password_is_a_login_even_where_none_is_needed() {
    let hash = PasswordHash::of(b"secret").reveal();
    let text = config_text(1, &free_ports(1), &[&[1]])
        + "[[user]]\nname = 'default'\nrules = 'on nopass ~* +@all'\n"
        + &format!("[[user]]\nname = 'shop'\nrules = 'on #{hash} ~shop:* +@all'\n");
    let mut cluster = Cluster::start_with(1, &text, &[]);
    let address = start_proxy(&mut cluster, &[]);
    let mut other = Client::connect(&address);
    assert_eq!(other.ask("set first 0 0 10|shop wrong|get first"), "STORED|VALUE first 0 10|shop wrong|END");
    assert!(log_in(&address, "shop").ask("get first").contains("permissions"));
    assert_eq!(other.ask("get login"), "END");
    assert!(Client::connect(&address).ask("set auth 0 0 11|shop sekret").contains("authentication failure"));
    assert_eq!(other.ask("get auth"), "END");
    assert_eq!(other.ask("set later 0 0 11|shop secret|get later"), "STORED|VALUE later 0 11|shop secret|END");
    cluster.end();
}

#[test]
fn a_proxy_of_redis_servers_does_not_start_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let (config, port) = (dir.path().join("shards.toml"), free_ports(1)[0]);
    let text = format!("version = 1\n[[shard]]\nname = \"r\"\nkind = \"redis\"\nservers = [\"127.0.0.1:{port}\"]\n");
    std::fs::write(&config, text).unwrap();
    let args =
        ["proxy", "--config", config.to_str().unwrap(), "--listen", "127.0.0.1:0", "--memcached-listen", "127.0.0.1:0"];
    let error = Process::start(&args, &dir.path().join("log")).err().expect("it is refused");
    assert!(error.contains("--memcached-listen needs Pontoon's own shards"), "{error}");
}

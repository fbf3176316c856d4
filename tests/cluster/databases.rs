//! Databases over two shards: whole ones work as one server, also when their shard goes; the file spreads one only while it is empty.

use std::io::Write;
use std::process::{Command, Stdio};

use crate::harness::{Cluster, until};

const ALL: &[usize] = &[1, 2, 3];

/// What `redis-cli` prints for these commands, in one line.
fn say(cluster: &Cluster, commands: &str) -> String {
    let url = format!("redis://{}", cluster.proxies[0].address);
    let mut cli =
        Command::new("redis-cli").args(["-u", &url]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    cli.stdin.take().unwrap().write_all(commands.replace("; ", "\n").as_bytes()).unwrap();
    String::from_utf8(cli.wait_with_output().unwrap().stdout).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
}

fn printed(cluster: &Cluster, args: &[&str]) -> String {
    let output = cluster.run(args);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_whole_database_is_one_server_wherever_its_slot_goes() {
    let cluster = Cluster::start(3, &[ALL, ALL], &[]);
    assert_eq!(
        say(&cluster, "SET a 0; SELECT 1; MSETNX a 1 b 2 c 3 d 4; RENAME d e; DBSIZE; SCAN 0 MATCH e"),
        "OK OK 1 OK 4 0 e"
    );
    assert_eq!(say(&cluster, "SELECT 1; SELECT 16; GET a; RESET; GET a"), "OK ERR DB index is out of range 1 RESET 0");
    // `redis-cli` ends no line after a reply to `INFO`.
    assert_eq!(
        say(&cluster, "MULTI; SELECT 2; SET a 1; FLUSHDB; SET b 5 EX 900; DBSIZE; INFO keyspace; EXEC; GET b"),
        "OK QUEUED QUEUED QUEUED QUEUED QUEUED QUEUEDOK OK OK OK 1 # Keyspace db0:keys=1,expires=0,avg_ttl=0 \
         db1:keys=4,expires=0,avg_ttl=0 db2:keys=1,expires=1,avg_ttl=0 5"
    );
    let aborted = say(&cluster, "SELECT 1; WATCH a; INCR a; MULTI; SELECT 2; EXEC; GET a");
    assert_eq!(aborted, "OK OK 2 OK QUEUED 2", "a transaction that fails selects nothing");

    let home = cluster.status()["databases"][1]["shard"].as_str().unwrap().to_owned();
    assert!(printed(&cluster, &["where", "--db", "1", "any"]).contains(&format!("shard     {home}\n")));
    std::thread::scope(|scope| {
        let blocked = scope.spawn(|| say(&cluster, "SELECT 1; BLPOP x y z 200"));
        until("it waits", || (cluster.shard(&home)["clients_blocked"] == 1).then_some(()).ok_or_else(String::new));
        printed(&cluster, &["reshard", "remove-shard", &home, "--yes", "--watch"]);
        assert_eq!(say(&cluster, "RPUSH z job; LLEN z; MOVE z 1"), "1 1 1");
        assert_eq!(blocked.join().unwrap(), "OK z job");
    });
    assert_eq!(say(&cluster, "SELECT 1; COPY a a DB 3; FLUSHDB; DBSIZE; SELECT 3; GET a"), "OK 1 OK 0 OK 2");
    assert_eq!(say(&cluster, "SELECT 3; FLUSHALL; INFO keyspace"), "OK OK # Keyspace");
    cluster.end();
}

#[test]
fn a_database_is_spread_only_when_it_is_empty() {
    let cluster = Cluster::start(3, &[ALL, ALL], &[]);
    assert_eq!(say(&cluster, "SELECT 1; SET k v"), "OK OK");
    let text = std::fs::read_to_string(cluster.config()).unwrap().replace("version = 1", "version = 2");
    std::fs::write(cluster.config(), text + "\n[databases]\nspread = [0, 1]\n").unwrap();
    until("the edit waits", || {
        let status = printed(&cluster, &["status"]);
        if status.contains("`spread` changes database 1, which has 1 keys") { Ok(()) } else { Err(status) }
    });
    assert_eq!(say(&cluster, "SELECT 1; GET k; FLUSHDB"), "OK v OK");
    until("it is spread", || {
        let said = say(&cluster, "SELECT 1; MULTI; DBSIZE");
        if said.starts_with("OK OK CROSSSLOT") { Ok(()) } else { Err(said) }
    });
    let said = say(
        &cluster,
        "SELECT 1; MSET a 1 b 2 c 3 d 4; MOVE a 0; MOVE b 0; MGET c d; DBSIZE; FLUSHDB; SELECT 0; DBSIZE",
    );
    assert_eq!(said, "OK OK 1 1 3 4 2 OK OK 2");
    cluster.end();
}

#[test]
fn nothing_is_taken_behind_a_select_that_could_not_be_answered() {
    use std::io::{Read, Write};
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let with_users = cluster.dir.path().join("users.toml");
    let text = std::fs::read_to_string(cluster.config()).unwrap();
    std::fs::write(&with_users, text + "[[user]]\nname = 'default'\nrules = 'on nopass ~* &* +@all'\n").unwrap();
    cluster.nodes.remove("n1").unwrap().kill();
    for config in [cluster.config(), with_users] {
        cluster.start_proxy_with(&config, &["--deadline-ms", "200"]);
        let mut stream = std::net::TcpStream::connect(&cluster.proxies.last().unwrap().address).unwrap();
        stream.write_all(b"SELECT 1\r\nSET k v\r\nQUIT\r\n").unwrap();
        let mut heard = String::new();
        stream.read_to_string(&mut heard).unwrap();
        assert!(heard.starts_with("-UNAVAILABLE") && heard.lines().count() == 1, "{heard}");
    }
    cluster.start_node("n1");
    cluster.end();
}

//! `redis-cli` as the client: databases, its cluster check and its search for hot keys.

use std::io::Write;
use std::process::{Command, Stdio};

use redis::{Value, cmd};

use crate::support::{Cluster, until};

const ALL: &[usize] = &[1, 2, 3];

/// What `redis-cli` prints for these commands, in one line.
fn say(cluster: &Cluster, commands: &str) -> String {
    let url = format!("redis://{}", cluster.proxies[0].address);
    let mut cli =
        Command::new("redis-cli").args(["-u", &url]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    cli.stdin.take().unwrap().write_all(commands.replace("; ", "\n").as_bytes()).unwrap();
    String::from_utf8(cli.wait_with_output().unwrap().stdout).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
}

fn output_of(cluster: &Cluster, args: &[&str]) -> String {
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
    let output = say(&cluster, "MULTI; SELECT 2; SET a 1; FLUSHDB; SET b 5 EX 900; DBSIZE; INFO keyspace; EXEC; GET b");
    let (counts, mean_ttl_ms) = output.strip_suffix(" 5").and_then(|it| it.rsplit_once(",avg_ttl=")).expect(&output);
    assert!((870_000..=901_000).contains(&mean_ttl_ms.parse::<u64>().unwrap()), "{output}");
    // `redis-cli` ends no line after a reply to `INFO`.
    assert_eq!(
        counts,
        "OK QUEUED QUEUED QUEUED QUEUED QUEUED QUEUEDOK OK OK OK 1 # Keyspace db0:keys=1,expires=0,avg_ttl=0 \
         db1:keys=4,expires=0,avg_ttl=0 db2:keys=1,expires=1"
    );
    let aborted = say(&cluster, "SELECT 1; WATCH a; INCR a; MULTI; SELECT 2; EXEC; GET a");
    assert_eq!(aborted, "OK OK 2 OK QUEUED 2", "a transaction that fails selects nothing");

    let home = cluster.status()["databases"][1]["shard"].as_str().unwrap().to_owned();
    assert!(output_of(&cluster, &["where", "--db", "1", "any"]).contains(&format!("shard     {home}\n")));
    std::thread::scope(|scope| {
        let blocked = scope.spawn(|| say(&cluster, "SELECT 1; BLPOP x y z 200"));
        until("it waits", || (cluster.shard(&home)["clients_blocked"] == 1).then_some(()).ok_or_else(String::new));
        output_of(&cluster, &["reshard", "remove-shard", &home, "--yes", "--watch"]);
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
        let status = output_of(&cluster, &["status"]);
        if status.contains("`spread` changes database 1, which has 1 keys") { Ok(()) } else { Err(status) }
    });
    assert_eq!(say(&cluster, "SELECT 1; GET k; FLUSHDB"), "OK v OK");
    until("it is spread", || {
        let said = say(&cluster, "SWAPDB 1 2");
        if said.contains("spread") { Ok(()) } else { Err(said) }
    });
    let said = say(
        &cluster,
        "SELECT 1; MSET a 1 b 2 c 3 d 4; MOVE a 0; MOVE b 0; MGET c d; DBSIZE; FLUSHDB; SELECT 0; DBSIZE",
    );
    assert_eq!(said, "OK OK 1 1 3 4 2 OK OK 2");
    cluster.end();
}

/// First slot, last slot and address of each master, as a proxy tells them.
fn slots(cluster: &Cluster, proxy: usize) -> Vec<(u16, u16, String)> {
    let told: Vec<Value> = cmd("CLUSTER").arg("SLOTS").query(&mut cluster.connect_to(proxy)).unwrap();
    let run = |run: Value| {
        let (first, last, master): (u16, u16, Value) = redis::from_redis_value(run).unwrap();
        let (host, port, _id, _): (String, u16, String, Value) = redis::from_redis_value(master).unwrap();
        (first, last, format!("{host}:{port}"))
    };
    told.into_iter().map(run).collect()
}

fn await_masters(cluster: &Cluster, proxy: usize, count: usize) -> Vec<(u16, u16, String)> {
    until("the masters", || Some(slots(cluster, proxy)).filter(|told| told.len() == count).ok_or_else(String::new))
}

#[test]
fn proxies_share_the_slots_for_as_long_as_they_live() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    cluster.proxies.clear();
    cluster.start_proxy(&["--cluster-clients=shared"]);
    let first = cluster.proxies[0].address.clone();
    assert_eq!(slots(&cluster, 0), [(0, 16383, first.clone())]);
    cluster.start_proxy(&["--workers", "2", "--cluster-clients=shared"]);
    cluster.start_proxy(&["--cluster-clients", "alone", "--announce", "cache.example:7000"]);
    cluster.start_proxy(&["--cluster-clients", "off"]);
    let told = await_masters(&cluster, 0, 2);
    assert_eq!(told, await_masters(&cluster, 1, 2));
    assert_eq!([(told[0].0, told[0].1), (told[1].0, told[1].1)], [(0, 8191), (8192, 16383)]);
    assert!(cluster.proxies[..2].iter().all(|proxy| told.iter().any(|(.., address)| *address == proxy.address)));
    assert_eq!(slots(&cluster, 2), [(0, 16383, "cache.example:7000".to_owned())]);
    let refusal = cmd("CLUSTER").arg("SLOTS").exec(&mut cluster.connect_to(3)).unwrap_err();
    assert!(refusal.to_string().contains("cluster support disabled"), "{refusal}");
    for (proxy, lines) in
        [(3, ["redis_mode:standalone", "cluster_enabled:0"]), (1, ["redis_mode:cluster", "cluster_enabled:1"])]
    {
        let info: String = cmd("INFO").query(&mut cluster.connect_to(proxy)).unwrap();
        assert!(lines.iter().all(|line| info.contains(line)), "{info}");
    }
    // Redis's own tool reads `CLUSTER NODES` of all masters, and compares.
    cluster.proxies[0].kill();
    cluster.start_proxy(&["--cluster-clients=shared"]);
    let [second, last] = [1, 4].map(|at| cluster.proxies[at].address.clone());
    until("a sound cluster of two", || {
        let output = Command::new("redis-cli").args(["--cluster", "check", &second]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() && text.contains(&last) && !text.contains(&first) { Ok(()) } else { Err(text) }
    });
    // One that hangs keeps its connections.
    cluster.proxies[4].signal("STOP");
    assert_eq!(await_masters(&cluster, 1, 1), [(0, 16383, second)]);
    cluster.end();
}

#[test]
fn redis_cli_finds_the_hot_keys() {
    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let mut connection = cluster.connect();
    cmd("CONFIG").arg(&["SET", "maxmemory-policy", "allkeys-lfu"]).exec(&mut connection).unwrap();
    cmd("MSET").arg(Vec::from_iter((0..100).map(|number| (format!("k{number}"), "v")))).exec(&mut connection).unwrap();
    redis::cmd("TOUCH").arg(&["k7"; 1000][..]).exec(&mut connection).unwrap();
    let dump: Vec<u8> = redis::cmd("DUMP").arg("k0").query(&mut connection).unwrap();
    redis::cmd("RESTORE").arg("restored").arg(0).arg(dump).arg("FREQ").arg(100).exec(&mut connection).unwrap();
    let url = format!("redis://{}", cluster.proxies[0].address);
    let output = Command::new("redis-cli").args(["-u", &url, "--hotkeys"]).output().expect("redis-cli is installed");
    let text = String::from_utf8(output.stdout).unwrap();
    let found: Vec<&str> = text.lines().filter(|line| line.starts_with("hot key found")).collect();
    assert!(found.len() > 2 && found[0].contains("restored") && found[1].contains("k7"), "{text}");
    cluster.end();
}

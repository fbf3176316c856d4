//! `pontoon export` and `SYNC`: files that a real Redis loads.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use redis::{Connection, FromRedisValue, Value, cmd};

use crate::support::{Cluster, RedisServer, Stop, config_text, free_ports};

fn ask<T: FromRedisValue>(connection: &mut Connection, line: &str) -> T {
    let words: Vec<&str> = line.split(' ').collect();
    cmd(words[0]).arg(&words[1..]).query(connection).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// A `redis-server` that has loaded a file.
fn load(file: &Path) -> RedisServer {
    let (dir, name) = (file.parent().unwrap(), file.file_name().unwrap());
    RedisServer::redis_8(&["--dir", dir.to_str().unwrap(), "--dbfilename", name.to_str().unwrap()])
}

fn export(cluster: &Cluster, file: &Path) -> serde_json::Value {
    let output = cluster.run(&["export", file.to_str().unwrap(), "--json"]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)))
}

#[test]
fn redis_loads_what_was_exported() {
    let mut cluster = Cluster::start(2, &[&[1], &[2]], &[]);
    let client = &mut cluster.connect();
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    cmd("FUNCTION").arg("LOAD").arg(library).exec(client).unwrap();
    cmd("SET").arg("large").arg(vec![b'v'; 700_000]).exec(client).unwrap();
    let writes = "SET text v PXAT 99999999999999|MC.ADD number 5 0 77|RPUSH list a 1 b|SADD set m|ZADD zset 1.5 m -inf n|HSET hash f v|\
        HEXPIRE hash 9999 FIELDS 1 f|XADD stream 1-1 f v|XGROUP CREATE stream g 0|XREADGROUP GROUP g c STREAMS stream >|SELECT 3|SET third 3";
    writes.split('|').for_each(|line| ask(client, line));
    let reads = "SELECT 0|DBSIZE|GET text|PEXPIRETIME text|GET number|GET large|LRANGE list 0 -1|SMEMBERS set|ZRANGE zset 0 -1 WITHSCORES|\
        HGETALL hash|HPEXPIRETIME hash FIELDS 1 f|XRANGE stream - +|XPENDING stream g|FCALL one 0|SELECT 3|KEYS *";
    let read = |from: &mut Connection| reads.split('|').map(|line| ask(from, line)).collect::<Vec<Value>>();
    let file = |name: &str| cluster.dir.path().join(name);

    let told = export(&cluster, &file("export.rdb"));
    assert_eq!(
        ["keys", "libraries", "without_field_expiries", "without_flags"].map(|name| &told[name]),
        [9, 1, 0, 1],
        "{told}"
    );
    let port = cluster.proxies[0].address.rsplit(':').next().unwrap();
    for (flag, name) in [("--rdb", "marked.rdb"), ("--functions-rdb", "functions.rdb")] {
        let output = Command::new("redis-cli").args(["-p", port, flag]).arg(file(name)).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    std::fs::write(file("measured.rdb"), ask::<Vec<u8>>(&mut cluster.connect(), "SYNC")).unwrap();
    for name in ["export.rdb", "marked.rdb", "measured.rdb"] {
        assert!(read(&mut load(&file(name)).connect()) == read(client), "{name}");
    }
    let server = load(&file("functions.rdb"));
    let functions = &mut server.connect();
    assert_eq!(["DBSIZE", "FCALL one 0"].map(|line| ask::<u64>(functions, line)), [0, 1]);

    assert!(cluster.run(&["export", file("own.rdb").to_str().unwrap(), "--db", "3=0"]).status.success());
    let server = load(&file("own.rdb"));
    let own = ["KEYS *", "FUNCTION LIST"].map(|line| ask::<Vec<String>>(&mut server.connect(), line));
    assert_eq!(own, [vec!["third"], vec![]]);
    assert_eq!(ask::<String>(&mut server.connect(), "INFO keyspace").matches("keys=").count(), 1);

    let replica = &mut cluster.connect();
    ask::<()>(replica, "REPLCONF listening-port 1");
    assert!(cmd("SYNC").exec(replica).unwrap_err().to_string().contains("replication is not supported"));

    // A failure leaves the earlier file, and no other.
    let (path, files) = (file("export.rdb"), std::fs::read_dir(cluster.dir.path()).unwrap().count());
    let before = std::fs::read(&path).unwrap();
    cluster.nodes.get_mut("n2").unwrap().kill();
    let failed = cluster.run(&["export", path.to_str().unwrap(), "--timeout-ms", "1"]);
    assert!(String::from_utf8_lossy(&failed.stderr).contains("shard b has no leader"), "{failed:?}");
    assert!(std::fs::read(&path).unwrap() == before && std::fs::read_dir(cluster.dir.path()).unwrap().count() == files);
    cluster.end();
}

#[test]
fn a_file_has_each_slot_once_and_no_transaction_by_half() {
    const ACCOUNTS: usize = 300;
    let ports = free_ports(2);
    let cluster = Cluster::start_with(2, &config_text(1, &ports, &[&[1], &[2]]), &[]);
    let accounts: Vec<String> = (0..ACCOUNTS).map(|number| format!("account:{number}")).collect();
    cmd("MSET").arg(Vec::from_iter(accounts.iter().map(|it| (it, 0)))).exec(&mut cluster.connect()).unwrap();
    let stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stopped);
        for stride in [7, 11, 13] {
            let (mut client, accounts, stopped) = (cluster.connect(), &accounts, &stopped);
            scope.spawn(move || {
                for turn in (0..).take_while(|_| !stopped.load(Relaxed)) {
                    let (from, to) = (&accounts[turn % ACCOUNTS], &accounts[turn * stride % ACCOUNTS]);
                    redis::pipe().atomic().decr(from, stride).incr(to, stride).exec(&mut client).unwrap();
                }
            });
        }
        std::fs::write(cluster.config(), config_text(2, &ports, &[&[1], &[2], &[1]])).unwrap();
        for round in 0..8 {
            let file = cluster.dir.path().join(format!("{round}.rdb"));
            assert_eq!(export(&cluster, &file)["keys"], ACCOUNTS);
            let balances: Vec<i64> = cmd("MGET").arg(&accounts).query(&mut load(&file).connect()).unwrap();
            assert_eq!(balances.iter().sum::<i64>(), 0, "round {round}");
        }
    });
    cluster.end();
}

//! `SELECT` while the cluster is unreachable, `SWAPDB`, `SCAN` over several shards, and a change of `spread`.
//! `tests/oracle/redis_cli.rs` tests databases through `redis-cli`.

use std::io::{ErrorKind, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, await_text, printed};

#[test]
fn nothing_is_taken_behind_a_select_that_could_not_be_answered() {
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

fn client(cluster: &Cluster) -> Client {
    Client::open(&cluster.proxies[0].address, PATIENCE).unwrap()
}

#[test]
fn whole_databases_are_swapped_in_one_shard_and_across_two() {
    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let [mut first, mut second, mut blocked] = [(); 3].map(|()| client(&cluster));
    // The home of database 1 is in the second shard, like that of 2, and that of 3 in the first.
    for other in [2, 3] {
        first.ask("FLUSHALL");
        for (client, number) in [(&mut first, 1), (&mut blocked, 1), (&mut second, other)] {
            client.ask(&format!("SELECT {number}"));
        }
        first.ask("SET a 1 EX 900");
        second.ask("RPUSH list job");
        blocked.send("BLPOP list 0");
        first.ask("WATCH a");
        assert_eq!(second.ask(&format!("SWAPDB 1 {other}")), "+OK");
        assert_eq!(blocked.reply(), "*2 $4 list $3 job");
        assert_eq!(["MULTI", "EXEC", "DBSIZE"].map(|line| first.ask(line)), ["+OK", "*-1", ":0"]);
        assert!((800..=900).contains(&second.ask("TTL a")[1..].parse::<u32>().unwrap()));
        for line in ["MULTI", "INCR a", &format!("SWAPDB {other} 1"), "EXISTS a", "SWAPDB 0 1", "SELECT 1", "INCR a"] {
            second.ask(line);
        }
        let reply = second.ask("EXEC");
        assert!(reply.starts_with("*6 :2 +OK :0 -ERR SWAPDB cannot swap") && reply.ends_with(" +OK :3"), "{reply}");
        let script = format!("redis.call('swapdb', 1, {other}) return redis.call('exists', 'a')");
        assert_eq!(first.ask_words(&["EVAL", &script, "0"]), ":0");
    }
    first.ask("SETRANGE large 16000000 x");
    assert!(first.ask("SWAPDB 1 3").starts_with("-ERR SWAPDB moves at most 15 MiB"));
    assert_eq!(["SWAPDB 1 2", "DBSIZE"].map(|line| first.ask(line)), ["+OK", ":0"]);
    cluster.end();
}

#[test]
fn one_scan_returns_a_small_database_of_many_shards() {
    let cluster = Cluster::start(1, &[&[1_usize][..]; 6], &[]);
    let mut client = client(&cluster);
    let writes = (0..9).map(|number| format!("SET user:{number} v")).chain(["RPUSH list v".to_owned()]);
    let scans =
        ["SCAN 0", "SCAN 0 MATCH user:*", "SCAN 0 TYPE list COUNT 1000", "DEL user:0 user:1 user:2 list", "SCAN 0"];
    let lines: Vec<String> = writes.chain(scans.map(String::from)).collect();
    let pipeline: Vec<Vec<Vec<u8>>> = lines.iter().map(|line| line.split(' ').map(Vec::from).collect()).collect();
    let replies = client.exchange(&pipeline);
    let head = |at: usize| String::from_utf8_lossy(&replies[at]).lines().skip(2).take(2).collect::<Vec<_>>().join(" ");
    assert_eq!([10, 11, 12, 14].map(head), ["0 *10", "0 *9", "0 *1", "0 *6"]);
    cluster.end();
}

#[test]
fn a_change_of_spread_hides_no_job_and_ends_only_the_waits_of_its_database() {
    let cluster = Cluster::start(3, &[&[1, 2, 3], &[1, 2, 3]], &[]);
    let [mut idle, mut blocked, mut other] = [1, 1, 2].map(|number| {
        let mut client = client(&cluster);
        client.ask(&format!("SELECT {number}"));
        client
    });
    blocked.send("BLPOP waited 0");
    other.send("BLPOP waited 0");
    let is_changed = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // The queue is empty most of the time. Its client is closed if the change finds a request in progress.
        scope.spawn(|| {
            let ask = |words: &[&str]| {
                let mut client = client(&cluster);
                client.ask("SELECT 1");
                client.write(&[words]).and_then(|()| client.read()).ok()
            };
            while !is_changed.load(Ordering::Relaxed) {
                let is_pushed = ask(&["RPUSH", "jobs", "x"]).is_some_and(|reply| reply.starts_with(b":"));
                let popped = std::iter::repeat_with(|| ask(&["LPOP", "jobs"])).flatten().next();
                assert!(!is_pushed || popped.as_deref() == Some(b"$1\r\nx\r\n"), "an acknowledged job is hidden");
                // Leave the queue empty for a while.
                ask(&["BLPOP", "jobs", "0.03"]);
            }
        });
        let text = std::fs::read_to_string(cluster.config()).unwrap().replace("version = 1", "version = 2");
        std::fs::write(cluster.config(), text + "\n[databases]\nspread = [0, 1]\n").unwrap();
        let woken = blocked.read();
        is_changed.store(true, Ordering::Relaxed);
        assert_eq!(woken.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    });
    assert!(idle.ask("SWAPDB 1 3").contains("spread"));
    assert_eq!(["SET k v", "SELECT 2", "RPUSH waited x"].map(|line| idle.ask(line)), ["+OK", "+OK", ":1"]);
    assert_eq!(other.reply(), "*2 $6 waited $1 x");
    cluster.end();
}

#[test]
fn plan_and_apply_accept_a_change_of_spread() {
    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let text = std::fs::read_to_string(cluster.config()).unwrap().replace("version = 1", "version = 2");
    let edit = cluster.data("edit.toml");
    std::fs::write(&edit, text + "\n[databases]\nspread = [0, 1]\n").unwrap();
    for command in [&["plan"][..], &["apply", "--yes"]] {
        let output = cluster.run(&[command, &[edit.to_str().unwrap()]].concat());
        assert!(output.status.success(), "{command:?}: {}", printed(&output));
    }
    let mut client = client(&cluster);
    await_text(&["spread"], || client.ask("SWAPDB 1 2"));
    cluster.end();
}

//! `pontoon mirror` with real replicas: through faults, resharding and gaps, up to the switch.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use redis::{Commands, cmd};

use crate::support::resp::Client;
use crate::support::{
    Cluster, ConfigFile, PATIENCE, Process, RedisServer, Stop, await_text, free_ports, metric, pontoon, printed, until,
    until_true,
};

const ACCOUNTS: usize = 50;

/// A cluster with its backup and a mirror.
pub struct Mirrored {
    pub cluster: Cluster,
    backup: Option<Process>,
    mirror: Option<Process>,
    /// The mirror's own port and that of its metrics.
    pub ports: Vec<u16>,
    pub flags: Vec<String>,
}

impl Mirrored {
    pub fn start(cluster: Cluster, flags: &[&str]) -> Self {
        let key = cluster.data("backup.key");
        std::fs::write(&key, "ab".repeat(32)).unwrap();
        let flags = flags.iter().map(|flag| flag.to_string()).collect();
        let mut it = Self { cluster, backup: None, mirror: None, ports: free_ports(2), flags };
        it.start_backup();
        until_true("a manifest", || it.cluster.data("backup/manifest").exists());
        it.start_mirror();
        it
    }

    pub fn start_backup(&mut self) {
        self.backup = None;
        let mut command = pontoon();
        command.args(["backup", "backup", "--follow", "--every", "200ms", "--key-file", "backup.key"]);
        let log = std::fs::File::create(self.cluster.data("backup.log")).unwrap();
        self.backup = Some(Process::spawn(command.current_dir(&self.cluster.dir).stdout(Stdio::null()).stderr(log)));
    }

    pub fn start_mirror(&mut self) {
        self.mirror = None;
        let mut command = pontoon();
        command.args(["mirror", "backup", "--key-file", "backup.key", "--work-memory", "1mb", "--work-dir", "."]);
        command.args(["--listen", &self.address(0), "--admin-listen", &self.address(1)]).args(&self.flags);
        let log = self.cluster.data("mirror.log");
        self.mirror = Some(Process::start_command(command.current_dir(&self.cluster.dir), &log).unwrap());
    }

    pub fn address(&self, number: usize) -> String {
        format!("127.0.0.1:{}", self.ports[number])
    }

    pub fn attach(&self, replica: &RedisServer) {
        replica.client().ask(&format!("REPLICAOF 127.0.0.1 {}", self.ports[0]));
    }

    pub fn ask(&self, line: &str) -> String {
        Client::open(&self.address(0), 2 * PATIENCE).unwrap().ask(line)
    }

    pub fn full_syncs(&self) -> Option<u64> {
        metric(&self.address(1), "pontoon_follower_full_syncs_total ")
    }

    /// Waits until a new write has reached the replica.
    pub fn await_replica(&self, replica: &RedisServer) {
        let mark: u64 = self.cluster.connect().incr("mark", 1).unwrap();
        until("the replica has the newest write", || match replica.connect().get("mark") {
            Ok(Some::<u64>(found)) if found >= mark => Ok(()),
            other => Err(format!("{other:?}\n{}\n{}", self.cluster.log("mirror"), self.cluster.log("backup"))),
        });
    }

    pub fn compare(&self, replica: &RedisServer) -> Output {
        let mut compare = pontoon();
        compare.args(["import", &replica.url(), "--to", &self.cluster.proxies[0].address, "--compare"]);
        compare.current_dir(&self.cluster.dir).output().unwrap()
    }

    /// The documented switch.
    pub fn switch(self, replica: &RedisServer) -> String {
        self.switch_after("MIRROR.DRAIN 30000", replica)
    }

    fn switch_after(self, drain: &str, replica: &RedisServer) -> String {
        let drained = self.ask(drain);
        assert!(!drained.contains("ERR"), "{drained}");
        let compared = self.compare(replica);
        assert!(compared.status.success() && printed(&compared).contains("keys are equal"), "{}", printed(&compared));
        assert_eq!(replica.info("unexpected_error_replies"), "0");
        drop((self.mirror, self.backup));
        self.cluster.end();
        printed(&compared)
    }
}

/// Cross-shard transfers, a script, keys that expire, and collections, until it is stopped.
fn write(address: &str, stopped: &AtomicBool) {
    let mut client = crate::support::connect(address);
    for turn in (0..).take_while(|_| !stopped.load(Relaxed)) {
        let [from, to] = [turn, turn * 7 + 1].map(|number: usize| format!("account:{}", number % ACCOUNTS));
        redis::pipe().atomic().decr(from, 3).incr(to, 3).exec(&mut client).unwrap();
        cmd("EVAL").arg("return redis.call('INCR', KEYS[1])").arg(1).arg("counter").exec(&mut client).unwrap();
        let mut others = redis::pipe();
        others.pset_ex(format!("short:{}", turn % 20), turn, 300).lpush("list", turn).ltrim("list", 0, 2000);
        others.zadd("scores", turn % 500, turn).set(format!("large:{}", turn % 300), "v".repeat(5000));
        others.cmd("XADD").arg(&["stream", "MAXLEN", "100", "*", "f", "v"]).exec(&mut client).unwrap();
    }
}

/// Checks that the replica shows only whole transactions, and that it never goes back.
fn watch(address: &str, stopped: &AtomicBool, looks: &AtomicUsize) {
    let (accounts, mut highest) = (Vec::from_iter((0..ACCOUNTS).map(|number| format!("account:{number}"))), 0);
    while !stopped.load(Relaxed) {
        let Ok(mut client) = redis::Client::open(format!("redis://{address}")).unwrap().get_connection() else {
            continue;
        };
        while let Ok(values) = cmd("MGET").arg("counter").arg(&accounts).query::<Vec<Option<i64>>>(&mut client)
            && !stopped.load(Relaxed)
        {
            assert_eq!(values[1..].iter().flatten().sum::<i64>(), 0);
            // A replica that was killed starts empty.
            if let Some(counter) = values[0] {
                assert!(counter >= highest, "{counter} after {highest}");
                highest = counter;
                looks.fetch_add(1, Relaxed);
            }
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    }
}

fn follows_through_faults(mut replica: RedisServer, dialect: &str, memory: &'static str) {
    let shards = vec![("a", vec![1, 2, 3]), ("b", vec![2, 3, 1])];
    let mut file = ConfigFile { version: 1, ports: free_ports(3), nodes: vec![1, 2, 3], shards, catalog: None, memory };
    let mut it = Mirrored::start(Cluster::start_with(3, &file.text(), &[]), &["--for", dialect]);
    let mut client = it.cluster.connect();
    cmd("TASK.PUT").arg(&["queue", "data"]).exec(&mut client).unwrap();
    it.attach(&replica);
    let (stopped, looks, proxy, address) =
        (AtomicBool::new(false), AtomicUsize::new(0), it.cluster.proxies[0].address.clone(), replica.addr());
    std::thread::scope(|scope| {
        let _stop = Stop(&stopped);
        scope.spawn(|| write(&proxy, &stopped));
        scope.spawn(|| watch(&address, &stopped, &looks));
        it.await_replica(&replica);
        assert!(it.ask("MIRROR.DRAIN 30000").contains("clients still write"));
        file.shards.push(("c", vec![3, 1, 2]));
        file.save(&it.cluster);
        let leader = it.cluster.leader("a");
        it.cluster.nodes.get_mut(&leader).unwrap().kill();
        it.cluster.start_node(&leader);
        it.await_replica(&replica);
        it.start_backup();
        it.await_replica(&replica);
        file.shards.remove(1);
        file.save(&it.cluster);
        it.start_mirror();
        it.await_replica(&replica);
        replica.kill();
        // It would otherwise start with the older data of its last full sync.
        std::fs::remove_file(replica.dir.path().join("dump.rdb")).unwrap();
        replica.restart();
        it.attach(&replica);
        it.await_replica(&replica);
        file.await_done(&it.cluster);
    });
    assert!(looks.load(Relaxed) > 10);
    let library = "#!lua name=lib\nredis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}";
    cmd("FUNCTION").arg("LOAD").arg(library).exec(&mut client).unwrap();
    let mut lines =
        vec!["SELECT 1", "SET one 1", "SELECT 2", "SET two 2", "SWAPDB 1 2", "FLUSHDB", "HSET hash f v g w"];
    lines.extend((dialect != "any").then_some("HEXPIRE hash 9999 FIELDS 1 f"));
    for line in lines {
        let words = Vec::from_iter(line.split(' '));
        cmd(words[0]).arg(&words[1..]).exec(&mut client).unwrap();
        it.await_replica(&replica);
    }
    assert_eq!(cmd("FCALL_RO").arg("one").arg(0).query(&mut replica.connect()), Ok(1));
    assert!(it.ask("MIRROR.DRAIN 30000").contains("queues and groups that were left out: 1"));
    let compared = it.switch_after("MIRROR.DRAIN 30000 ALLOW-LEFT-OUT", &replica);
    assert!(compared.contains("queues and groups of the cluster that were left out: 1"), "{compared}");
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn redis_7_follows_through_faults() {
    follows_through_faults(RedisServer::start(&[]), "any", "");
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn redis_8_follows_a_cluster_with_disk_through_faults() {
    follows_through_faults(RedisServer::redis_8(&[]), "redis-7.4", "[memory]\nlimit = '1mb'\ndisk = '1gb'\n");
}

#[test]
fn valkey_syncs_again_after_a_gap_but_never_from_a_stopped_backup_or_an_empty_cluster() {
    let flags = ["--snapshot-entries", "50", "--log-segment-bytes", "65536"];
    let mut it = Mirrored::start(Cluster::start(1, &[&[1], &[1]], &flags), &["--for", "valkey-9"]);
    let (replica, mut client) = (RedisServer::valkey(&[]), it.cluster.connect());
    replica.client().ask("SET own data");
    it.attach(&replica);
    await_text(&["the cluster is empty"], || it.cluster.log("mirror"));
    it.backup = None;
    cmd("HSETEX").arg(&["hash", "EX", "9999", "FIELDS", "1", "f", "v"]).exec(&mut client).unwrap();
    assert!(it.ask("MIRROR.DRAIN 1500").contains("check that the backup runs"));
    assert_eq!((it.full_syncs(), replica.connect().get("own")), (Some(0), Ok("data".to_owned())));

    it.start_backup();
    it.await_replica(&replica);
    assert!(it.ask("PSYNC ? -1").contains("NOMASTERLINK another replica is connected"));
    // A node that restarts has only the entries after its last snapshot.
    it.backup = None;
    cmd("FLUSHALL").exec(&mut client).unwrap();
    (0..600).for_each(|number| client.set(format!("k{number}"), number).unwrap());
    it.cluster.nodes.get_mut("n1").unwrap().kill();
    it.cluster.start_node("n1");
    it.start_backup();
    await_text(&["the backup has a gap"], || it.cluster.log("mirror"));
    until_true("a second full sync", || it.full_syncs() == Some(2));
    it.await_replica(&replica);
    cmd("HSETEX").arg(&["hash", "PX", "300", "FIELDS", "1", "f", "v"]).exec(&mut client).unwrap();
    cmd("HSETEX").arg(&["hash", "EX", "9999", "FIELDS", "1", "g", "v"]).exec(&mut client).unwrap();
    it.switch(&replica);
}

/// Passes on one connection. Returns when it has ended, or after passing on the first half of the bytes that contain `last`.
fn relay(listener: &TcpListener, to: &str, last: &[u8]) {
    let (mut replica, mut mirror) = (listener.accept().unwrap().0, TcpStream::connect(to).unwrap());
    let (mut from, mut onward) = (replica.try_clone().unwrap(), mirror.try_clone().unwrap());
    std::thread::spawn(move || std::io::copy(&mut from, &mut onward));
    let mut bytes = [0; 4096];
    while let Ok(count @ 1..) = mirror.read(&mut bytes) {
        let cut = bytes[..count].windows(last.len()).position(|window| window == last);
        if replica.write_all(&bytes[..cut.unwrap_or(count)]).is_err() || cut.is_some() {
            break;
        }
    }
    // The mirror's side stays open, as after a failure of the network.
    let _ = replica.shutdown(Shutdown::Write);
    std::mem::forget(mirror);
}

#[test]
fn a_connection_that_is_cut_inside_a_batch_resumes_without_a_full_sync() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    std::fs::write(cluster.data("password"), "secret\r\n").unwrap();
    let it = Mirrored::start(cluster, &["--password-file", "./password"]);
    assert!(it.ask("PSYNC ? -1").contains("NOAUTH") && it.ask("AUTH wrong").contains("WRONGPASS"));
    let (listener, to) = (TcpListener::bind("127.0.0.1:0").unwrap(), it.address(0));
    let port = listener.local_addr().unwrap().port().to_string();
    std::thread::spawn(move || [&b"cut here"[..], b"never sent"].map(|last| relay(&listener, &to, last)));
    let replica = RedisServer::start(&["--masterauth", "secret", "--replicaof", "127.0.0.1", &port]);
    let mut client = it.cluster.connect();
    cmd("RPUSH").arg("list").arg(Vec::from_iter(0..1000)).exec(&mut client).unwrap();
    it.await_replica(&replica);
    redis::pipe().atomic().lpush("list", "once").rpush("list", "cut here").exec(&mut client).unwrap();
    it.await_replica(&replica);
    assert_eq!((replica.connect().llen("list"), it.full_syncs()), (Ok(1002), Some(1)));
    assert!(it.cluster.log("mirror").contains("the replica continues"));
    assert_eq!(replica.info("unexpected_error_replies"), "0");
    it.cluster.end();
}

#[test]
fn a_server_without_modules_gets_all_other_keys_and_the_mirror_says_so() {
    let mirrored = Mirrored::start(Cluster::start(1, &[&[1]], &[]), &[]);
    let client = &mut mirrored.cluster.connect();
    redis::pipe().cmd("JSON.SET").arg(&["early", "$", "[]"]).set("replaced", 1).exec(client).unwrap();
    let replica = RedisServer::start(&[]);
    mirrored.attach(&replica);
    mirrored.await_replica(&replica);
    redis::pipe().del("replaced").cmd("BF.ADD").arg(&["replaced", "x"]).exec(client).unwrap();
    mirrored.await_replica(&replica);
    assert_eq!(replica.connect().keys("*"), Ok(vec!["mark".to_owned()]));
    assert_eq!(metric(&mirrored.address(1), "pontoon_follower_module_keys_left_out "), Some(2));
    assert!(mirrored.cluster.log("mirror").contains("JSON documents or Bloom filters are left out"));
    client.del::<_, ()>(&["early", "replaced"]).unwrap();
    mirrored.switch(&replica);
}

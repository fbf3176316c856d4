//! Streams while their leader dies and their slot moves: consumers get every entry once, in order, and claim those of others.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use redis::{Connection, RedisResult, Value, cmd};

use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, Stop, connect, until, until_true};

const ALL: &[usize] = &[1, 2, 3];
/// What the last entry says.
const END: u64 = u64::MAX;

type Entries = Vec<(String, (String, u64))>;

/// The entries in the reply to a read of one stream.
fn read(connection: &mut Connection, line: &str) -> RedisResult<Entries> {
    let mut words = line.split(' ');
    let reply: Value = cmd(words.next().unwrap()).arg(words.collect::<Vec<_>>()).query(connection)?;
    let list = |value: &Value| value.as_sequence().map(<[Value]>::to_vec).unwrap_or_default();
    let entries = list(&reply).first().map_or_else(Vec::new, |stream| list(&list(stream)[1]));
    Ok(entries.into_iter().map(|entry| redis::from_redis_value(entry).unwrap()).collect())
}

/// Reads by the request that `next` makes of the last id, until the end comes; the numbers that it got.
fn read_all(address: &str, first: &str, next: impl Fn(&str) -> String) -> Vec<u64> {
    let (mut connection, mut last, mut numbers) = (connect(address), first.to_owned(), Vec::new());
    loop {
        for (id, (_, number)) in read(&mut connection, &next(&last)).unwrap() {
            if number == END {
                return numbers;
            }
            last = id;
            numbers.push(number);
        }
    }
}

fn await_waiting(cluster: &Cluster, shard: &str, count: u64) {
    until("they wait", || (cluster.shard(shard)["clients_blocked"] == count).then_some(()).ok_or_else(String::new));
}

#[test]
fn clients_of_a_nodes_own_port_wait_for_entries() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let address = &cluster.nodes["n1"].address;
    let (mut control, mut waiter) = (connect(address), connect(address));
    let create = cmd("XGROUP").arg(&["CREATE", "s", "g", "$", "MKSTREAM"]).clone();
    until("streams are there", || create.exec(&mut control).map_err(|error| error.to_string()));
    assert_eq!(read(&mut waiter, "XREAD BLOCK 20 STREAMS s $").unwrap(), []);
    let id: String = cmd("CLIENT").arg("ID").query::<u64>(&mut waiter).unwrap().to_string();
    for (line, ending, answer) in [
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", &["XADD", "s", "5-5", "n", "7"][..], Ok(1)),
        ("XREAD BLOCK 0 STREAMS s $", &["CLIENT", "UNBLOCK", &id], Ok(0)),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", &["DEL", "s"], Err(Some("NOGROUP".to_owned()))),
    ] {
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| read(&mut waiter, line));
            await_waiting(&cluster, "a", 1);
            cmd(ending[0]).arg(&ending[1..]).exec(&mut control).unwrap();
            let got = waiting.join().unwrap();
            assert_eq!(got.map(|entries| entries.len()).map_err(|error| error.code().map(str::to_owned)), answer);
        });
    }
    cluster.end();
}

#[test]
fn every_entry_comes_once_while_its_leader_dies_and_its_slot_moves() {
    let mut cluster = Cluster::start(3, &[ALL, ALL], &["--snapshot-entries", "200"]);
    cluster.start_proxy(&["--deadline-ms", "20000"]);
    let (address, stop, added) = (&cluster.proxies[1].address.clone(), AtomicBool::new(false), AtomicU64::new(0));
    let mut control = connect(address);
    let create = cmd("XGROUP").arg(&["CREATE", "s", "g", "$", "MKSTREAM"]).clone();
    until("streams are there", || create.exec(&mut control).map_err(|error| error.to_string()));
    let home = cluster.shard_of("s");
    let add = |connection: &mut Connection, number: u64| cmd("XADD").arg(&["s", "*", "n"]).arg(number).exec(connection);
    let await_more = || {
        let before = added.load(Relaxed);
        until("more entries", || (added.load(Relaxed) > before + 20).then_some(()).ok_or_else(String::new));
    };
    std::thread::scope(|scope| {
        let follower = scope.spawn(|| read_all(address, "$", |last| format!("XREAD BLOCK 0 STREAMS s {last}")));
        let consumers = ["a", "b"].map(|name| {
            scope.spawn(move || {
                read_all(address, "", |_| format!("XREADGROUP GROUP g {name} COUNT 1 BLOCK 0 STREAMS s >"))
            })
        });
        await_waiting(&cluster, &home, 3);
        let producer = scope.spawn(|| {
            let mut connection = connect(address);
            while !stop.load(Relaxed) {
                add(&mut connection, added.load(Relaxed)).unwrap();
                added.fetch_add(1, Relaxed);
            }
        });
        let producing = Stop(&stop);
        await_more();
        let leader = cluster.leader(&home);
        cluster.nodes.get_mut(&leader).unwrap().kill();
        await_more();
        cluster.start_node(&leader);
        let output = cluster.run(&["reshard", "remove-shard", &home, "--yes", "--watch"]);
        assert!(output.status.success(), "{output:?}");
        await_more();
        drop(producing);
        producer.join().unwrap();
        consumers.iter().for_each(|_| add(&mut control, END).unwrap());
        let all: Vec<u64> = (0..added.load(Relaxed)).collect();
        assert_eq!(follower.join().unwrap(), all);
        let shares = consumers.map(|consumer| consumer.join().unwrap());
        assert!(shares.iter().all(|share| share.is_sorted() && !share.is_empty()));
        let mut together = shares.concat();
        together.sort_unstable();
        assert_eq!(together, all);
    });
    cluster.end();
}

#[test]
fn a_blocked_consumer_claims_released_and_idle_entries_also_under_a_new_leader() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3]], &[]);
    let [mut main, mut plain, mut claimer] =
        [(); 3].map(|()| Client::open(&cluster.proxies[0].address, PATIENCE).unwrap());
    let await_blocked = |main: &mut Client, count: usize| {
        until_true("blocked clients", || main.ask("info clients").contains(&format!("blocked_clients:{count} ")));
    };
    assert!(main.ask("hello 2").contains("8.8.0"));
    assert!(main.ask("vadd k").ends_with("(vector sets are not supported)"));
    main.ask("xgroup create s g 0 mkstream");
    let id = main.ask("xadd s idmp producer message * f v");
    main.ask("xreadgroup group g first streams s >");

    // A reader that does not claim is ahead in the queue, and must not hide the one that does.
    plain.send("xreadgroup group g plain block 0 streams s >");
    await_blocked(&mut main, 1);
    claimer.send("xreadgroup group g second claim 3600000 block 0 streams s >");
    await_blocked(&mut main, 2);
    assert_eq!(main.ask(&format!("xnack s g fail ids 1 {}", id.split(' ').nth(1).unwrap())), ":1");
    let released = claimer.reply();
    assert!(released.contains(&id) && released.ends_with(":1"), "{released}");

    claimer.send("xreadgroup group g third claim 2000 block 0 streams s >");
    // On a busy machine, the entry may have been idle for long enough already.
    until_true("it is blocked or has claimed the entry", || {
        main.ask("info clients").contains("blocked_clients:2 ") || main.ask("xpending s g - + 1 third").contains(&id)
    });
    let leader = cluster.leader("a");
    cluster.nodes.remove(&leader).unwrap().kill();
    let idle = claimer.reply();
    let idle_ms: u64 = idle.rsplit(' ').nth(1).unwrap()[1..].parse().unwrap();
    assert!(idle.contains(&id) && idle.ends_with(":2") && idle_ms >= 2000, "{idle}");

    assert_eq!(main.ask("xadd s idmp producer message * f v"), id);
    assert_eq!(main.ask("xlen s"), ":1");
    cluster.start_node(&leader);
    drop(plain);
    cluster.end();
}

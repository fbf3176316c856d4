//! Pipelines through real processes: order through failovers, large replies, and the causes that errors name.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use redis::Commands;

use crate::support::{Cluster, Process, Stop, await_text, printed, until};

fn open(address: &str) -> BufReader<TcpStream> {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(40))).unwrap();
    BufReader::new(stream)
}

fn line(connection: &mut BufReader<TcpStream>) -> String {
    let mut line = String::new();
    connection.read_line(&mut line).unwrap();
    line
}

fn peak_mebibytes(process: &Process) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
}

#[test]
fn a_pipeline_of_puts_to_a_partitioned_queue_shares_commits_and_keeps_its_order() {
    let cluster = Cluster::start(1, &[&[1], &[1], &[1]], &[]);
    let (mut client, mut pipeline) = (cluster.connect(), redis::pipe());
    for number in 0..200 {
        pipeline.cmd("TASK.PUT").arg("named#16").arg(number).arg("ID").arg(format!("t{}", number % 100)).ignore();
        pipeline.cmd("TASK.PUT").arg("unnamed#16").arg(number).ignore();
    }
    pipeline.exec(&mut client).unwrap();
    let ids = Vec::from_iter((0..100).map(|number| format!("t{number}")));
    assert_eq!(redis::cmd("TASK.GET").arg("named#16").arg(ids).query(&mut client), Ok(Vec::from_iter(100..200)));
    assert_eq!(redis::cmd("TASK.READY").arg("unnamed#16").query(&mut client), Ok(200));
    let status = cluster.status();
    let entries =
        status["shards"].as_array().unwrap().iter().map(|shard| shard["replicas"][0]["applied"].as_u64().unwrap());
    assert!(entries.sum::<u64>() < 400, "each put has an entry of its own: {status}");
    cluster.end();
}

#[test]
fn reads_between_writes_keep_their_place_while_leaders_die() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3]], &[]);
    cluster.start_proxy(&["--deadline-ms", "15000"]);
    let (stop, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    let reads: [&[&str]; 3] = [&["GET"], &["MGET", "absent"], &["EVAL_RO", "return redis.call('get', KEYS[1])", "1"]];
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for read in reads {
            let (mut connection, stop, rounds) = (cluster.connect_to(1), &stop, &rounds);
            scope.spawn(move || {
                for first in (0_u64..).step_by(50).take_while(|_| !stop.load(Ordering::Relaxed)) {
                    let (mut pipeline, key) = (redis::pipe(), read[0]);
                    for value in first..first + 50 {
                        pipeline.set(key, value).ignore().cmd(read[0]).arg(&read[1..]).arg(key);
                    }
                    let replies: Vec<redis::Value> = pipeline.query(&mut connection).unwrap();
                    for (value, reply) in (first..).zip(&replies) {
                        let reply = reply.as_sequence().and_then(<[_]>::last).unwrap_or(reply);
                        assert_eq!(*reply, redis::Value::BulkString(value.to_string().into()), "{key}");
                    }
                    rounds.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let await_progress = || {
            let wanted = rounds.load(Ordering::Relaxed) + 9;
            until("pipelines", || (rounds.load(Ordering::Relaxed) >= wanted).then_some(()).ok_or_else(String::new));
        };
        for _ in 0..3 {
            let leader = cluster.leader("a");
            await_progress();
            cluster.nodes.get_mut(&leader).unwrap().kill();
            await_progress();
            cluster.start_node(&leader);
        }
    });
    cluster.end();
}

#[test]
fn a_long_pipeline_of_large_values_is_answered_in_bounded_memory() {
    const READS: usize = 1100;
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let mut value = vec![b'x'; 512 << 10];
    cluster.connect().set::<_, _, ()>("blob", &value).unwrap();
    let (proxy, node) = (&cluster.proxies[0], &cluster.nodes["n1"]);
    for address in [&proxy.address, &node.address] {
        let mut connection = open(address);
        connection.get_mut().write_all("GET blob\r\n".repeat(READS).as_bytes()).unwrap();
        for _ in 0..READS {
            assert_eq!(line(&mut connection), format!("${}\r\n", value.len()), "{address}");
            connection.read_exact(&mut value).unwrap();
            assert_eq!(line(&mut connection), "\r\n");
        }
    }
    let peaks = [proxy, node].map(peak_mebibytes);
    assert!(peaks.iter().all(|peak| *peak < 350), "{peaks:?} MiB for 550 MiB of replies");
    cluster.end();
}

#[test]
fn a_client_may_send_all_of_a_large_pipeline_before_it_reads() {
    // 44 MiB of replies: a node's own port holds 64 MiB for a client.
    const PAIRS: usize = 700;
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let mut value = vec![b'x'; 64 << 10];
    let pair = redis::pipe().set("blob", &value).get("blob").get_packed_pipeline();
    for address in [&cluster.proxies[0].address, &cluster.nodes["n1"].address] {
        let mut connection = open(address);
        connection.get_ref().set_write_timeout(Some(Duration::from_secs(40))).unwrap();
        (0..PAIRS).for_each(|_| connection.get_mut().write_all(&pair).unwrap());
        for _ in 0..PAIRS {
            assert_eq!(line(&mut connection) + &line(&mut connection), "+OK\r\n$65536\r\n", "{address}");
            connection.read_exact(&mut value).unwrap();
            assert_eq!(line(&mut connection), "\r\n");
        }
    }
    cluster.end();
}

#[test]
fn transactions_that_queue_for_a_key_do_not_blame_a_leader() {
    let mut cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    cluster.start_proxy(&["--deadline-ms", "500"]);
    let slot = |key: &String| pontoon::topology::Slot::of_key(key.as_bytes()).number();
    let [a, b] = [0, 1].map(|half| (0..).map(|n| format!("k{n}")).find(|key| slot(key) / 8192 == half).unwrap());
    let mut connection = cluster.connect_to(1);
    until("both shards", || connection.mset::<_, _, ()>(&[(&a, 0), (&b, 0)]).map_err(|error| error.to_string()));
    let script = "redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2]) for i = 1, 2e6 do end";
    let request = redis::cmd("EVAL").arg(script).arg(2).arg(&a).arg(&b).get_packed_command();
    let mut connections: Vec<_> = (0..400).map(|_| open(&cluster.proxies[1].address)).collect();
    // On a busy machine, the node may not get to say why within the deadline.
    until("an error that names the locks", || {
        connections.iter_mut().for_each(|connection| connection.get_mut().write_all(&request).unwrap());
        let errors: Vec<String> = connections.iter_mut().map(line).filter(|reply| reply.starts_with('-')).collect();
        assert!(!errors.iter().any(|error| error.contains("leader")), "{errors:?}");
        let names_locks = errors.iter().any(|error| error.starts_with("-UNAVAILABLE ") && error.contains("locks"));
        if names_locks { Ok(()) } else { Err(format!("{errors:?}")) }
    });
    cluster.end();
}

#[test]
fn a_pipeline_of_expensive_reads_does_not_silence_its_node() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let mut connection = cluster.connect();
    connection.mset::<_, _, ()>(&[("a", "ab".repeat(300)), ("b", "ba".repeat(300))]).unwrap();
    // Together they take longer than a proxy waits for a silent node, in any build.
    let began = Instant::now();
    let lcs = redis::cmd("LCS").arg("a").arg("b").arg("LEN").clone();
    (0..10).for_each(|_| assert_eq!(lcs.query::<u64>(&mut connection).unwrap(), 599));
    let count = (30.0 / began.elapsed().as_secs_f64()) as usize + 1;
    let mut pipeline = redis::pipe();
    (0..count).for_each(|_| _ = pipeline.add_command(lcs.clone()));
    assert_eq!(pipeline.query::<Vec<u64>>(&mut connection).unwrap(), vec![599; count]);
    let log = std::fs::read_to_string(cluster.dir.path().join("proxy0.log")).unwrap();
    assert!(!log.contains("no sign of life"), "{log}");
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_long_pipeline_of_scripts_and_commands_runs_in_order_and_an_outage_looks_like_a_restart() {
    let mut cluster = Cluster::start(1, &[&[1], &[1], &[1]], &[]);
    cluster.start_proxy(&["--order", "all", "--outage-errors", "redis"]);
    await_text(&["--order all", "--outage-errors redis"], || printed(&cluster.run(&["status"])));
    let (mut client, mut pipeline) = (cluster.connect_to(1), redis::pipe());
    let pass_on = "return redis.call('INCRBY', KEYS[2], redis.call('GETDEL', KEYS[1]))";
    let sha: String = redis::cmd("SCRIPT").arg("LOAD").arg(pass_on).query(&mut client).unwrap();
    for number in 0..300 {
        pipeline.incr(number, 1).ignore().cmd("EVALSHA").arg(&sha).arg(2).arg(number).arg(number + 1);
    }
    assert_eq!(pipeline.query(&mut client), Ok(Vec::from_iter(1..=300)));

    cluster.nodes.get_mut("n1").unwrap().kill();
    assert_eq!(client.get::<_, u32>(300).unwrap_err().code(), Some("LOADING"));
    assert_eq!(redis::pipe().incr(300, 1).get(300).exec(&mut client).unwrap_err().code(), Some("LOADING"));
    assert!(client.get::<_, u32>(300).unwrap_err().is_io_error());
    cluster.end();
}

//! Nodes and proxies are restarted one at a time, by SIGTERM and `/readyz` alone, and no client gets an error.

use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::support::{
    Cluster, PATIENCE, Process, Stop, await_text, await_unready, connect, free_ports, metric, probe, until, until_true,
    while_counting,
};

const ALL: &[usize] = &[1, 2, 3];

fn admin_addresses(count: usize) -> Vec<String> {
    free_ports(count).iter().map(|port| format!("127.0.0.1:{port}")).collect()
}

#[test]
fn a_node_is_ready_when_it_has_caught_up_and_then_the_next_one_may_go() {
    let mut cluster = Cluster::start(3, &[ALL, ALL], &[]);
    let admins = admin_addresses(3);
    cluster.await_health();
    while_counting(cluster.connect(), || {
        for (name, admin) in ["n1", "n2", "n3"].into_iter().zip(&admins) {
            let node = cluster.nodes.get_mut(name).unwrap();
            node.signal("TERM");
            assert_eq!(node.wait(), Some(0));
            if name == "n1" {
                // Quick to send but slow to apply, so the node finds its leader well before it has caught up.
                let script = "for i = 1, 20000 do end redis.call('INCR', KEYS[1])";
                let mut missed = redis::pipe();
                (0..200).for_each(|_| _ = missed.cmd("EVAL").arg(script).arg(1).arg("{a}missed"));
                missed.exec(&mut cluster.connect()).unwrap();
            }
            let applied = |shard| {
                let replicas = cluster.shard(shard)["replicas"].as_array().unwrap().clone();
                (shard, replicas.iter().filter_map(|replica| replica["applied"].as_u64()).max().unwrap())
            };
            let before = ["a", "b"].map(applied);
            cluster.start_node_with(name, &format!("--admin-listen={admin}"));
            until("the node is ready", || probe(admin, "/readyz"));
            for (shard, before) in before {
                let applied = metric(admin, &format!("pontoon_node_applied_index{{shard=\"{shard}\"}} "));
                assert!(applied.unwrap() >= before, "{name} is behind in {shard}");
            }
        }
    });
    cluster.end();
}

/// A pool of one connection behind a load balancer. Like those of redis-py and go-redis, it looks whether the connection is closed before it
/// uses it, and repeats no request.
struct Pool<'a> {
    /// Where clients connect, and where the load balancer asks.
    proxies: &'a [(String, String)],
    open: Option<BufReader<TcpStream>>,
}

impl Pool<'_> {
    /// Sends each request after the reply to the one before, and returns the last line of the last reply.
    fn ask(&mut self, requests: &[&str]) -> String {
        let is_open = |open: &BufReader<TcpStream>| {
            open.get_ref().set_nonblocking(true).unwrap();
            let seen = open.get_ref().peek(&mut [0]);
            open.get_ref().set_nonblocking(false).unwrap();
            seen.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        };
        let open = self.open.take().filter(is_open).unwrap_or_else(|| {
            let stream = until("a proxy", || {
                let ready = self.proxies.iter().find(|(_, admin)| probe(admin, "/readyz").is_ok());
                TcpStream::connect(&ready.ok_or("none is ready")?.0).map_err(|error| error.to_string())
            });
            stream.set_read_timeout(Some(PATIENCE)).unwrap();
            BufReader::new(stream)
        });
        let (open, mut line) = (self.open.insert(open), String::new());
        for request in requests {
            open.get_mut().write_all(format!("{request}\r\n").as_bytes()).unwrap();
            line.clear();
            while line.is_empty() || line == "*1\r\n" {
                line.clear();
                assert_ne!(open.read_line(&mut line).unwrap(), 0, "no reply to {request}");
            }
        }
        line.trim_end().to_owned()
    }
}

/// Asks for much, and goes on sending while it reads that slowly, until the connection is closed. Returns how many `INCR`s were answered.
fn flood(mut stream: TcpStream) -> usize {
    let pause = || std::thread::sleep(Duration::from_millis(8));
    let replies = BufReader::new(stream.try_clone().unwrap());
    let is_closed = AtomicBool::new(false);
    stream.write_all("GET large\r\nINCR flood\r\n".repeat(100).as_bytes()).unwrap();
    std::thread::scope(|scope| {
        let _closed = Stop(&is_closed);
        scope.spawn(|| {
            while !is_closed.load(Relaxed) && stream.write_all(b"INCR flood\r\n").is_ok() {
                pause();
            }
        });
        let lines = replies.split(b'\n').map_while(Result::ok);
        lines
            .inspect(|line| line.starts_with(b"x").then(pause).unwrap_or(()))
            .filter(|line| line.starts_with(b":"))
            .count()
    })
}

#[test]
fn proxies_behind_one_address_end_between_requests_and_lose_no_reply() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let proxies: Vec<(String, String)> = admin_addresses(2).into_iter().zip(admin_addresses(2)).collect();
    let start = |(listen, admin): &(String, String)| {
        let config = cluster.config();
        let mut line = vec!["proxy", "--workers=2", "--drain-delay-ms=600000", "--config", config.to_str().unwrap()];
        line.extend(["--listen", listen, "--admin-listen", admin]);
        let process = Process::start(&line, &cluster.dir.path().join("restarted.log")).unwrap();
        until("the proxy is ready", || probe(admin, "/readyz"));
        process
    };
    let mut running: Vec<Process> = proxies.iter().map(start).collect();
    redis::cmd("SET").arg("large").arg("x".repeat(10_000)).exec(&mut cluster.connect()).unwrap();
    let stop = AtomicBool::new(false);
    let count = |requests: &[&str]| {
        let mut pool = Pool { proxies: &proxies, open: None };
        for count in (1..).take_while(|_| !stop.load(Relaxed)) {
            assert_eq!(pool.ask(requests), format!(":{count}"));
        }
    };
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        scope.spawn(|| count(&["INCR one"]));
        scope.spawn(|| count(&["WATCH two", "GET nothing", "MULTI", "INCR two", "EXEC"]));
        for (process, proxy @ (listen, admin)) in running.iter_mut().zip(&proxies) {
            let waiter = scope.spawn(|| {
                let mut pool = Pool { proxies: std::slice::from_ref(proxy), open: None };
                assert_eq!(pool.ask(&["BLPOP jobs 600"]), "*-1");
            });
            until("a client waits", || {
                let info: String = redis::cmd("INFO").arg("clients").query(&mut connect(listen)).unwrap();
                if info.contains("blocked_clients:1") { Ok(()) } else { Err(info) }
            });
            process.signal("TERM");
            await_unready(admin, "/readyz", "shutting down");
            // Until the load balancer has noticed, all is as before.
            redis::cmd("DEL").arg("flood").exec(&mut connect(listen)).unwrap();
            assert!(!waiter.is_finished());
            let stream = TcpStream::connect(listen).unwrap();
            // What it has not read stays in the proxy's socket.
            socket2::SockRef::from(&stream).set_recv_buffer_size(64 << 10).unwrap();
            let mut observer = cluster.connect();
            let flooder = scope.spawn(|| flood(stream));
            until_true("the flood has begun", || redis::cmd("EXISTS").arg("flood").query(&mut observer) == Ok(true));
            until("the proxy ends", || {
                process.signal("TERM");
                process.ended().ok_or_else(String::new)
            });
            assert_eq!(process.wait(), Some(0));
            let executed: Option<usize> = redis::cmd("GET").arg("flood").query(&mut cluster.connect()).unwrap();
            assert_eq!(flooder.join().unwrap(), executed.unwrap(), "what is not answered is not executed");
            waiter.join().unwrap();
            *process = start(proxy);
        }
    });
    cluster.end();
}

#[test]
fn a_client_that_reads_nothing_learns_of_the_end_at_once() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    cluster.start_proxy(&[]);
    let (mut stream, mut sent) = (TcpStream::connect(&cluster.proxies[1].address).unwrap(), 0_u64);
    let count = |cluster: &Cluster| redis::cmd("GET").arg("n").query::<Option<u64>>(&mut cluster.connect()).unwrap();
    stream.write_all(b"CLIENT REPLY OFF\r\nINCR n\r\n").unwrap();
    until("it is served", || count(&cluster).ok_or_else(String::new));
    cluster.proxies[1].signal("TERM");
    while stream.write_all(b"INCR n\r\n").is_ok() {
        sent += 1;
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(cluster.proxies[1].wait(), Some(0));
    // Two or three, unless the machine stands still; 60 and more if the proxy reads on until its time is over.
    let lost = sent + 1 - count(&cluster).unwrap();
    assert!(lost < 40 && !cluster.log("proxy1").contains("before their requests"), "{lost} of {sent}");
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_shard_without_a_leader_takes_no_process_out_of_its_balancer() {
    let mut cluster = Cluster::start(2, &[&[1], &[1, 2]], &[]);
    let admins = admin_addresses(3);
    let [node, proxy, later] = [0, 1, 2].map(|at| admins[at].as_str());
    cluster.nodes.get_mut("n1").unwrap().kill();
    cluster.start_node_with("n1", &format!("--admin-listen={node}"));
    cluster.start_proxy(&["--admin-listen", proxy]);
    until("both are ready", || probe(node, "/readyz").and(probe(proxy, "/readyz")));
    let top = |cluster: &Cluster| String::from_utf8(cluster.run(&["top", "--once"]).stdout).unwrap();
    await_text(&["NOTHING LOST: one more failure stops", "replicas on different machines"], || top(&cluster));

    cluster.nodes.get_mut("n2").unwrap().kill();
    until("shard b has had no leader for longer than an election takes", || {
        let ms = metric(node, "pontoon_node_leaderless_milliseconds{shard=\"b\"} ");
        if ms > Some(4000) { Ok(()) } else { Err(format!("{ms:?}")) }
    });
    assert_eq!((probe(node, "/readyz"), probe(proxy, "/readyz")), (Ok(()), Ok(())));
    assert_eq!(metric(proxy, "pontoon_proxy_ready "), Some(0));
    cluster.start_proxy(&["--admin-listen", later]);
    until("a new proxy is ready too", || probe(later, "/readyz"));

    cluster.nodes.get_mut("n1").unwrap().kill();
    await_unready(proxy, "/readyz", "no node or server can be reached");
    await_text(&["CLIENTS  UNKNOWN", "LOAD     unknown"], || top(&cluster));
    cluster.abandon();
}

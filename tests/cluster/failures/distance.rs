//! A cluster whose nodes, proxy and operator are all a fixed round trip apart.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use pontoon::protocol::internal::frame::{Assembler, Kind, PREAMBLE, split_frame};
use pontoon::protocol::internal::txn::{LockName, TxnBody, TxnMessage};
use pontoon::protocol::wire::Wire;
use pontoon::topology::ShardId;
use redis::{Connection, FromRedisValue, Value, cmd};

use crate::support::{Cluster, LONGEST_DEADLINE, config_text, free_ports, program, until};

const ROUND_TRIP: Duration = Duration::from_millis(200);

/// A participant, the lock's name, and the number of the first operation. A lock request has no number.
type Prepare = (ShardId, LockName, Option<u32>);

/// The lock and prepare requests that have passed the relays. A retransmission equals its original.
#[derive(Clone, Default)]
pub struct Prepares(Arc<Mutex<BTreeSet<Prepare>>>);

impl Prepares {
    /// Returns a function that records the requests in the bytes that one connection sends to a node.
    fn recorder(self) -> impl FnMut(&[u8]) + Send + 'static {
        let mut unread = Vec::new();
        let mut start = PREAMBLE.len();
        let mut assembler = Assembler::new(usize::MAX);
        move |bytes: &[u8]| {
            unread.extend_from_slice(bytes);
            while let Some(frame) = unread.get(start..).and_then(|rest| split_frame(rest).unwrap()) {
                let end = start + frame.consumed;
                if frame.kind == Kind::CrossShard
                    && let Some(message) = assembler.push(frame).unwrap()
                {
                    self.record(message.payload);
                }
                unread.drain(..end);
                start = 0;
            }
        }
    }

    fn record(&self, payload: &[u8]) {
        let message = TxnMessage::decoded(payload).unwrap();
        let prepare = match message.body {
            TxnBody::Lock { name, .. } => (message.to, name, None),
            TxnBody::Try { name, from, .. } => (message.to, name, Some(from)),
            _ => return,
        };
        self.0.lock().unwrap().insert(prepare);
    }

    /// The most round trips between one attempt and one participant since the last call, plus one for each other
    /// attempt. Those do not count in full, because a busy machine causes restarts.
    pub fn take_round_trips(&self) -> usize {
        let prepares = std::mem::take(&mut *self.0.lock().unwrap());
        let mut attempts = BTreeSet::new();
        let mut counts: BTreeMap<(LockName, ShardId), usize> = BTreeMap::new();
        for (participant, name, _) in prepares {
            let attempt = LockName { part: 0, ..name };
            attempts.insert(attempt);
            *counts.entry((attempt, participant)).or_default() += 1;
        }
        counts.into_values().max().map_or(0, |most| most + attempts.len() - 1)
    }
}

/// Passes connections from one port to another, with half a round trip of delay in each direction.
fn relay(from: u16, to: u16, round_trip: Duration, prepares: Prepares) {
    let listener = TcpListener::bind(("127.0.0.1", from)).unwrap();
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            let Ok(node) = TcpStream::connect(("127.0.0.1", to)) else { continue };
            // The first bytes also wait for the round trip that TCP's handshake would take.
            let open_at = Instant::now() + round_trip;
            let record = prepares.clone().recorder();
            delay(caller.try_clone().unwrap(), node.try_clone().unwrap(), open_at, round_trip, record);
            delay(node, caller, Instant::now(), round_trip, |_| {});
        }
    });
}

fn delay(
    mut from: TcpStream,
    mut to: TcpStream,
    open_at: Instant,
    round_trip: Duration,
    mut inspect: impl FnMut(&[u8]) + Send + 'static,
) {
    let (sender, on_way) = mpsc::channel();
    to.set_nodelay(true).unwrap();
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            inspect(&buffer[..count]);
            if sender.send((Instant::now().max(open_at) + round_trip / 2, buffer[..count].to_vec())).is_err() {
                return;
            }
        }
    });
    thread::spawn(move || {
        for (arrival, bytes) in on_way {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

pub fn ask<T: FromRedisValue>(connection: &mut Connection, line: &str) -> T {
    let words: Vec<&str> = line.split(' ').collect();
    cmd(words[0]).arg(&words[1..]).query(connection).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Shards on three nodes, each of which is reached through a relay.
pub fn start_far(shards: &[&[usize]], round_trip: Duration) -> (Cluster, Prepares) {
    let prepares = Prepares::default();
    let (public, own) = (free_ports(3), free_ports(3));
    let mut cluster = Cluster::before_init(program(), 0, &config_text(1, &public, shards), &[]);
    for (number, (public, own)) in (1..).zip(public.into_iter().zip(own)) {
        cluster.start_node_with(&format!("n{number}"), &format!("--listen=127.0.0.1:{own}"));
        relay(public, own, round_trip, prepares.clone());
    }
    cluster.init();
    cluster.start_proxy(&[LONGEST_DEADLINE]);
    (cluster, prepares)
}

#[test]
fn clients_and_operators_are_served_over_long_links() {
    let (cluster, _) = start_far(&[&[1, 2, 3], &[2, 3, 1]], ROUND_TRIP);
    let client = &mut cluster.connect();
    let keys = "k1 k2 k3 k4 k5 k6";
    until("a leader of each shard", || cmd("DBSIZE").exec(client).map_err(|error| error.to_string()));
    thread::scope(|scope| {
        scope.spawn(|| {
            let popped: (String, String) = ask(&mut cluster.connect(), "BLPOP l1 l2 l3 l4 l5 l6 30");
            assert_eq!(popped, ("l4".to_owned(), "job".to_owned()));
        });
        scope.spawn(|| {
            let (listener, publisher) = (&mut cluster.connect(), &mut cluster.connect());
            let mut subscription = listener.as_pubsub();
            subscription.subscribe("news").unwrap();
            assert_eq!(ask::<u64>(publisher, "PUBLISH news far"), 1);
            assert_eq!(subscription.get_message().unwrap().get_payload_bytes(), b"far");
            ask::<Value>(publisher, "RPUSH l4 job");
        });
        assert_eq!(ask::<u64>(client, "MSETNX k1 1 k2 1 k3 1 k4 1 k5 1 k6 1"), 1);
        let script = "return(redis.call('incr',KEYS[1])+redis.call('incr',KEYS[6]))";
        assert_eq!(ask::<u64>(client, &format!("EVAL {script} 6 {keys}")), 4);
        assert_eq!(ask::<Vec<u64>>(client, &format!("MGET {keys}")), [2, 1, 1, 1, 1, 2]);
    });
    let file = cluster.dir.path().join("far.rdb");
    thread::scope(|scope| {
        scope.spawn(|| cluster.await_health());
        let output = cluster.run(&["export", file.to_str().unwrap(), "--json"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()["keys"], 6);
        let info: String = ask(client, "INFO keyspace");
        assert!(info.contains("db0:keys=6,"), "{info}");
    });
    cluster.end();
}

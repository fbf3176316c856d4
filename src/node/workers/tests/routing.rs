//! The way of frames to their engines, and of messages from one engine to another.

use super::super::inbox::{Event, Requests};
use super::super::{Note, Router};
use super::*;
use crate::protocol::internal::frame::{FrameError, PIECE_BYTES_MAX, REQUEST_HEAD_BYTES, put_message};
use crate::protocol::internal::pubsub::ToHub;
use crate::protocol::internal::request_kind::{RequestKind, TxnKind};
use crate::random::Random;
use crate::topology::assignment::TargetRange;
use crate::topology::{SessionId, Slot};

const ENGINES: usize = 3;

#[test]
fn a_malformed_request_closes_its_connection_and_no_other() {
    let mut cluster = single(1);
    let (_, write) = cluster.request(&["INCR", "k"], |head| head.kind = WRITE);
    let mut bad_level = write.clone();
    bad_level[REQUEST_HEAD_BYTES - 1] = 3;
    for (bad, what) in [(&write[..write.len() - 3], "write"), (&bad_level[..], "request")] {
        let mut proxy = Proxy::connect(cluster.nodes[0].engines());
        for payload in [bad, &write] {
            proxy.put(payload);
        }
        proxy.send(cluster.time());
        proxy.put(&write);
        proxy.send(cluster.time());
        cluster.exchange();
        assert_eq!(proxy.receive(), [Heard::Goodbye(format!("malformed {what} frame"))]);
        assert!(proxy.outlet.is_closing());
    }
    let other = cluster.write(0, &["INCR", "k"]);
    cluster.exchange();
    assert_eq!(cluster.reply(other), Some(":1\r\n"), "nothing behind a malformed request was executed");
}

#[test]
fn only_a_proxy_may_send_requests() {
    let mut frame = Vec::new();
    put_message(&mut frame, Kind::Request, |out| out.extend_from_slice(&[0; REQUEST_HEAD_BYTES]));
    assert_eq!(route(&frame, Dialect::Control, || usize::MAX).end, Err(FrameError::Malformed("request")));
}

#[test]
fn a_transaction_spans_engines_on_one_node_and_on_several() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::new(nodes, 2, EngineOptions::default());
        cluster.adopt_level(Level::NEWEST);
        cluster.ticks(8);
        let (of_a, of_b) = (cluster.key_of(A), cluster.key_of(B));
        let kind = RequestKind::CrossShard(TxnKind { named: named(cluster.wall()), is_transaction: false });
        let write = cluster.ask(0, &["MSETNX", &of_a, "a", &of_b, "b"], |head| head.kind = kind);
        cluster.exchange();
        assert_eq!(cluster.reply(write), Some(":1\r\n"), "{nodes} nodes: no message needs a retry");
        cluster.ticks(4);
        let reads = [of_a, of_b].map(|key| cluster.ask(0, &["GET", &key], |_| {}));
        cluster.exchange();
        assert_eq!(reads.map(|id| cluster.reply(id)), [Some("$1\r\na\r\n"), Some("$1\r\nb\r\n")]);
    }
}

#[test]
fn slots_move_between_engines_on_one_node_and_on_several() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::new(nodes, 2, EngineOptions::default());
        let key = cluster.key_of(A);
        cluster.write(0, &["SET", &key, "v"]);
        cluster.exchange();
        let number = Slot::of_key(key.as_bytes()).number();
        cluster.edit_catalog(|catalog| {
            let of_a = catalog.targets.remove(0);
            let moved = TargetRange { first: number, last: number, shard: B };
            let parts = [TargetRange { last: number - 1, ..of_a }, moved, TargetRange { first: number + 1, ..of_a }];
            catalog.targets.splice(0..0, parts);
        });
        cluster.ticks(80);
        let read = cluster.ask(0, &["GET", &key], |head| head.shard = B);
        cluster.exchange();
        assert_eq!(cluster.reply(read), Some("$1\r\nv\r\n"), "{nodes} nodes: {:?}", cluster.refusal(read));
    }
}

type Message = (Kind, Vec<u8>);
/// The requests, the messages and the rollback checks of one engine. A check may overtake messages of the same read.
type Received = [Vec<Message>; 3];

/// Everything that a router has passed on, in order.
#[derive(PartialEq)]
struct Outcome {
    engines: Vec<Received>,
    main: Vec<Message>,
    output: Vec<u8>,
    /// The bytes consumed, and the first message of a transfer.
    end: Result<(usize, Option<Message>), FrameError>,
}

/// Routes `input` in reads whose lengths `next_read` gives.
fn route(input: &[u8], dialect: Dialect, mut next_read: impl FnMut() -> usize) -> Outcome {
    let (engines, now) = (Engines::new(ENGINES), Moment::default());
    let outlet = engines.open(dialect, Level::NEWEST);
    let (mut router, mut consumed, mut read) = (Router::new(engines.clone(), Arc::clone(&outlet), now), 0, 0_usize);
    let end = loop {
        read = read.saturating_add(next_read()).min(input.len());
        let routed = match router.route(&input[consumed..read], now, LogTime(1)) {
            Ok(routed) => routed,
            Err(error) => break Err(error),
        };
        consumed += routed.consumed;
        if routed.transfer.is_some() || read == input.len() && !routed.is_paused {
            break Ok((consumed, routed.transfer));
        }
    };
    let frame = |note| if let Note::Frame(_, kind, payload) = note { (kind, payload) } else { panic!("not a frame") };
    Outcome {
        engines: (0..engines.count()).map(|engine| inbox_of(&engines, engine)).collect(),
        main: engines.main().take(std::mem::take).into_iter().map(frame).collect(),
        output: cluster::take_output(&outlet),
        end,
    }
}

fn inbox_of(engines: &Engines, engine: usize) -> Received {
    let (inbox, mut requests) = (engines.inbox(engine).take(std::mem::take), Vec::new());
    for batch in inbox.requests {
        match batch.requests {
            Requests::One(payload) => requests.push((Kind::Request, payload)),
            Requests::Many(bytes) => {
                let mut rest = &bytes[..];
                while let Some((length, after)) = rest.split_first_chunk() {
                    let (payload, after) = after.split_at(u32::from_le_bytes(*length) as usize);
                    requests.push((Kind::Request, payload.to_vec()));
                    rest = after;
                }
            }
            Requests::Call(_) => panic!("a router posts no calls among requests"),
        }
    }
    let event = |event| match event {
        Event::Raft(payload) => (Kind::Raft, payload.to_vec()),
        Event::Message(kind, payload) => (kind, payload),
        _ => (Kind::Acknowledged, Vec::new()),
    };
    let (checks, messages) = inbox.events.into_iter().map(event).partition(|(kind, _)| *kind == Kind::Acknowledged);
    [requests, messages, checks]
}

/// Well-formed frames of all routes. Returns them with what each engine must get.
fn random_frames(random: &mut Random) -> (Vec<u8>, Vec<Received>) {
    use Kind::*;
    let (mut input, mut expected) = (Vec::new(), vec![Received::default(); ENGINES + 1]);
    ToHub::Join { session: SessionId(1), number: 1 }.frame(&mut input);
    for _ in 0..30 {
        let kinds = [Request, Request, Raft, LongRaft, Move, CrossShard, Messages, Control, Heartbeat, Acknowledged];
        let (kind, shard) = (kinds[random.below(kinds.len())], random.below(8));
        let is_fragmented = !kind.is_urgent() && kind != LongRaft && random.below(100) == 0;
        let mut payload =
            vec![random.next() as u8; 60 + random.below(60) + usize::from(is_fragmented) * PIECE_BYTES_MAX];
        payload[..16].copy_from_slice(&(shard as u64).to_le_bytes().repeat(2));
        let engine = if shard == 0 { 0 } else { 1 + shard % ENGINES };
        match kind {
            Messages => ToHub::Sync { number: random.next() }.frame(&mut input),
            LongRaft => {
                for (is_last, piece) in [(0, &payload[..5]), (1, &payload[5..])] {
                    put_message(&mut input, kind, |out| out.extend([is_last].iter().chain(piece)));
                }
            }
            _ => put_message(&mut input, kind, |out| out.extend_from_slice(&payload)),
        }
        match kind {
            Request => expected[engine][0].push((kind, payload)),
            Raft | LongRaft => expected[engine][1].push((Raft, payload)),
            Move | CrossShard => expected[engine][1].push((kind, payload)),
            Acknowledged => expected.iter_mut().for_each(|engine| engine[2].push((kind, Vec::new()))),
            _ => {}
        }
    }
    if random.below(4) == 0 {
        put_message(&mut input, Snapshot, |out| out.push(1));
        put_message(&mut input, Raft, |out| out.extend_from_slice(&[1; 8]));
    }
    (input, expected)
}

#[test]
fn any_split_of_the_input_routes_the_same_and_garbage_does_not_panic() {
    let mut failures = 0;
    for seed in 0..400 {
        let mut random = Random::new(seed);
        let (mut input, expected) = random_frames(&mut random);
        let is_damaged = seed % 2 == 1;
        for _ in (0..1 + random.below(40)).filter(|_| is_damaged) {
            let at = random.below(input.len().min(3000));
            input[at] = random.next() as u8 >> random.below(8);
        }
        let whole = route(&input, Dialect::Proxy, || usize::MAX);
        assert!(is_damaged || whole.end.is_ok() && whole.engines == expected, "seed {seed}");
        failures += usize::from(whole.end.is_err());
        for read_max in [2 + input.len() / 1000, 300, 100_000] {
            assert!(route(&input, Dialect::Proxy, || 1 + random.below(read_max)) == whole, "seed {seed}");
        }
    }
    assert!(failures > 50, "only {failures} inputs were malformed");
}

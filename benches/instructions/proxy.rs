//! What the proxies of all cases have in common: how they are made, what they are asked, what they are answered.

use std::io::IoSlice;
use std::sync::Arc;

use pontoon::net::{Clock, Moment};
use pontoon::protocol::internal::frame::ReadLevel;
use pontoon::protocol::outage::OutageErrors;
use pontoon::protocol::resp::request::{Limits, parse_first};
use pontoon::proxy::clients::{Outbox, SLICES_MAX, Session};
use pontoon::proxy::process::{
    HealthTimes, Process, ServerState, ServerStats, Settings, Shared, WorkerLimits, WorkerStats,
};
use pontoon::topology::SessionId;

use crate::cases::OPERATIONS;

pub fn settings() -> Settings {
    Settings {
        limits: WorkerLimits::default(),
        request_limits: Limits::default(),
        order: None,
        outage_errors: OutageErrors::default(),
        health: HealthTimes::default(),
        zone: None,
        name: "bench".to_owned(),
        workers: 1,
        seed: 42,
        session: SessionId(1),
    }
}

pub fn shared() -> Shared {
    let stats = Arc::new(WorkerStats::default());
    let process = Arc::new(Process::new(vec![stats.clone()], ServerStats::default(), Clock::system()));
    Shared { stats, process, server_state: Arc::new(ServerState::default()) }
}

pub fn session(id: u64, now: Moment) -> Session {
    Session::new(id, ReadLevel::Session, now)
}

/// `OPERATIONS` requests, so many in one piece.
pub fn pieces(of: fn(usize) -> Vec<u8>, depth: usize) -> Vec<Vec<u8>> {
    (0..OPERATIONS / depth).map(|at| (0..depth).flat_map(|i| of(at * depth + i)).collect()).collect()
}

/// All that is to be sent.
pub fn bytes(outbox: &Outbox) -> Vec<u8> {
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let count = outbox.slices(&mut slices);
    slices[..count].iter().flat_map(|slice| slice.iter().copied()).collect()
}

/// What servers say to whole requests.
pub fn answers(mut requests: &[u8]) -> Vec<u8> {
    let value = format!("$100\r\n{}\r\n", "x".repeat(100));
    let (mut out, mut spans) = (String::new(), Vec::new());
    while let Ok(end) = parse_first(requests, &mut spans) {
        match &requests[spans[0].start as usize..spans[0].end as usize] {
            b"GET" => out += &value,
            name if name.eq_ignore_ascii_case(b"MC.GET") => out += &format!("*1\r\n{value}"),
            b"MGET" => out += &format!("*{}\r\n{}", spans.len() - 1, value.repeat(spans.len() - 1)),
            b"ROLE" => out += "*3\r\n$6\r\nmaster\r\n:7\r\n*0\r\n",
            _ => out += "+OK\r\n",
        }
        requests = &requests[end..];
    }
    out.into_bytes()
}

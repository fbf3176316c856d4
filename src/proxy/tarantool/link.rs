//! An open link without its socket: one client's session on one server, and the calls that it has not answered.
//!
//! Invariant: each call that is put here gets exactly one reply, from the server or when the link closes. Its bytes are not kept.

use std::collections::VecDeque;
use std::sync::Arc;

use prometheus_client::metrics::gauge::Gauge;

use super::buffers::{Inbox, Outbox};
use super::metrics::GroupLatencies;
use super::replies::{Call, Replies, UNKNOWN_OUTCOME};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::tarantool::features::Features;
use crate::protocol::tarantool::frame::{Frame, FrameError};
use crate::protocol::tarantool::{ErrorCode, kind, shutdown};
use crate::proxy::process::Outcome;

pub const REPLY_BYTES_MAX: usize = 64 << 20;
/// Beyond this, calls wait in the router, where they can still expire or follow a new leader.
const UNWRITTEN_BYTES_MAX: usize = 128 << 10;
const KEPT_CALLS_MAX: usize = 64;

#[derive(Debug)]
pub struct Link {
    input: Inbox,
    pub output: Outbox,
    /// The oldest first. Calls with the same `sync` are interchangeable.
    unanswered: VecDeque<Call>,
    pub latencies: Arc<GroupLatencies>,
    /// Counts the links to its server.
    gauge: Gauge,
    /// Whether its server knows `ID`, and the client's features that it was last told.
    negotiates: bool,
    announced: Option<Features>,
    /// The `sync` of an unanswered `ID`. No call is sent meanwhile, so none can have the same.
    negotiation: Option<u64>,
    /// Whether its server has announced its shutdown.
    is_stopping: bool,
    /// Only a planted bug fills it.
    last_request: Vec<u8>,
}

impl Link {
    pub fn new(latencies: Arc<GroupLatencies>, gauge: Gauge, server_features: Features) -> Self {
        gauge.inc();
        let mut output = Outbox::default();
        if server_features.has_watchers() {
            output.put(&shutdown::watch_request());
        }
        Self {
            input: Inbox::default(),
            output,
            unanswered: VecDeque::new(),
            latencies,
            gauge,
            negotiates: server_features != Features::default(),
            announced: None,
            negotiation: None,
            is_stopping: false,
            last_request: Vec::new(),
        }
    }

    pub fn unanswered(&self) -> usize {
        self.unanswered.len()
    }

    pub fn held_bytes(&self) -> usize {
        self.input.held_bytes() + self.output.held_bytes() + self.unanswered.len() * size_of::<Call>()
    }

    /// Whether its server is stopping, and only waits for this link to close.
    pub fn is_drained(&self) -> bool {
        self.is_stopping && self.unanswered.is_empty()
    }

    pub const fn is_paused(&self) -> bool {
        self.is_stopping || self.negotiation.is_some()
    }

    /// Returns whether it can take a call now. If the server does not know the client's features yet, they are sent first.
    pub fn prepare(&mut self, features: Features) -> bool {
        if self.is_paused() {
            return false;
        }
        if self.negotiates && self.announced.replace(features) != Some(features) {
            let is_unused = |sync: &u64| self.unanswered.iter().all(|call| call.sync != *sync);
            let sync = (0..u64::MAX).find(is_unused).expect("the calls are limited");
            self.output.put(&Frame::new(kind::ID, sync, &features.union(Features::WATCHERS).body()).to_request());
            self.negotiation = Some(sync);
            return false;
        }
        self.output.unwritten_bytes() < UNWRITTEN_BYTES_MAX
    }

    pub fn send(&mut self, call: Call, body: &[u8]) {
        debug_assert!(!self.is_paused(), "the link is prepared");
        let frame = Frame::new(call.kind, call.sync, body);
        self.output.put(&frame.request_head());
        self.output.put(body);
        self.unanswered.push_back(call);
        if planted::is(Bug::TarantoolCallResent) {
            self.last_request = frame.to_request();
        }
    }

    /// Forwards the complete replies. After an error, the link must be closed.
    pub fn receive(&mut self, bytes: &[u8], replies: &mut Replies, now: Moment) -> Result<(), FrameError> {
        self.input.feed(bytes, |input| {
            while let Some(frame) = Frame::split(input, REPLY_BYTES_MAX)? {
                if frame.kind == kind::EVENT {
                    self.is_stopping |= shutdown::is_announced(frame.body);
                    if !self.is_stopping {
                        self.output.put(&shutdown::watch_request());
                    }
                    continue;
                }
                if self.negotiation.take_if(|sync| *sync == frame.sync).is_some() {
                    continue;
                }
                // Even a read-only error is final: the procedure may have committed a write before it.
                if planted::is(Bug::TarantoolCallResent) && frame.kind == ErrorCode::ReadOnly.kind() {
                    self.output.put(&self.last_request);
                    continue;
                }
                if frame.kind != kind::PUSH {
                    let at = self.unanswered.iter().position(|call| call.sync == frame.sync);
                    let call = at.and_then(|at| self.unanswered.remove(at)).ok_or(FrameError::Malformed)?;
                    let outcome = if frame.kind == kind::OK { Outcome::Ok } else { Outcome::Error };
                    replies.record(&self.latencies, call, outcome, now);
                }
                replies.forward(frame);
            }
            if self.unanswered.is_empty() {
                self.unanswered.shrink_to(KEPT_CALLS_MAX);
            }
            Ok(())
        })
    }

    pub fn close(self, cause: Option<FrameError>, replies: &mut Replies, now: Moment) {
        let text = match cause {
            None => UNKNOWN_OUTCOME.to_owned(),
            Some(FrameError::Malformed) => format!("{UNKNOWN_OUTCOME} (the server sent a malformed reply)"),
            Some(FrameError::TooLong { .. }) => {
                format!("{UNKNOWN_OUTCOME} (a reply exceeded the limit of {} MiB)", REPLY_BYTES_MAX >> 20)
            }
        };
        for call in &self.unanswered {
            replies.timeout(call.sync, &text);
            replies.record(&self.latencies, *call, Outcome::Unknown, now);
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

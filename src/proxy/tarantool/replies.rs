//! A client's unwritten replies, and the statistics that they count toward.

use std::sync::Arc;

use super::buffers::Outbox;
use super::metrics::{CallStats, GroupLatencies};
use crate::net::Moment;
use crate::proxy::process::Outcome;

use crate::protocol::tarantool::frame::{Frame, error_body};
use crate::protocol::tarantool::{ErrorCode, kind};
use crate::topology::config::CallRoute;

pub const UNKNOWN_OUTCOME: &str = "TIMEOUT the outcome of this call is unknown";

/// What is needed to answer a call.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// The type of its request.
    pub kind: u32,
    pub sync: u64,
    pub route: CallRoute,
    pub arrived: Moment,
}

#[derive(Debug)]
pub struct Replies {
    pub output: Outbox,
    pub stats: Arc<CallStats>,
}

impl Replies {
    pub fn forward(&mut self, frame: Frame<'_>) {
        self.stats.other_errors.add(u64::from(frame.kind & kind::ERROR != 0));
        self.put(frame);
    }

    pub fn answer(&mut self, sync: u64, body: &[u8]) {
        self.put(Frame::new(kind::OK, sync, body));
    }

    pub fn refuse(&mut self, sync: u64, code: ErrorCode, text: &str) {
        self.forward(Frame::new(code.kind(), sync, &error_body(text)));
    }

    /// For a call that never reached a link.
    pub fn unavailable(&mut self, sync: u64, text: &str) {
        self.stats.unavailable.add(1);
        self.put(Frame::new(ErrorCode::Procedure.kind(), sync, &error_body(text)));
    }

    /// For a call that did. `text` starts with [`UNKNOWN_OUTCOME`].
    pub fn timeout(&mut self, sync: u64, text: &str) {
        debug_assert!(text.starts_with(UNKNOWN_OUTCOME));
        self.stats.timeouts.add(1);
        self.put(Frame::new(ErrorCode::Procedure.kind(), sync, &error_body(text)));
    }

    pub fn record(&self, group: &GroupLatencies, call: Call, outcome: Outcome, now: Moment) {
        group.record(self.stats.worker, call.route, outcome, now.since(call.arrived));
    }

    fn put(&mut self, frame: Frame<'_>) {
        self.output.put(&frame.reply_head());
        self.output.put(frame.body);
    }
}

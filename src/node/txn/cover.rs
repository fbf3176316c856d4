//! The permits that cover what an attempt holds in one place: at its coordinator, or at one participant (docs/internals/containers.md).
//!
//! A request's length does not bound that, because a short command can move a large value, and a script can generate one. So the permits
//! grow with the attempt's operations and their answers.
//!
//! Invariant: an attempt continues only while less than [`LONG_REQUEST_BYTES`] of them are uncovered (M18).
//!
//! The coordinator covers its traffic beyond the length of its requests, which have permits of their own. A participant
//! covers its latest answers, and also its operations if it is on another node.

use super::TxnContext;
use crate::node::memory::prepare_permits::PreparePermit;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::LONG_REQUEST_BYTES;
use crate::protocol::internal::txn::LockName;

#[derive(Debug, Default)]
pub struct Cover {
    covered_bytes: usize,
    permits: Vec<PreparePermit>,
}

impl Cover {
    pub const fn is_empty(&self) -> bool {
        self.permits.is_empty()
    }

    /// Claims what is missing to cover so many bytes. Returns `false` if that is refused.
    #[inline]
    pub fn extend_to(&mut self, bytes: usize, name: LockName, context: &TxnContext<'_>) -> bool {
        bytes < self.covered_bytes + LONG_REQUEST_BYTES || self.claim(bytes, name, context)
    }

    #[inline(never)]
    fn claim(&mut self, bytes: usize, name: LockName, context: &TxnContext<'_>) -> bool {
        if planted::is(Bug::AttemptsUncovered) {
            return true;
        }
        let missing_bytes = (bytes - self.covered_bytes) as u64;
        let memory = context.memory;
        let permit = memory.prepare_permits().claim(memory.permits(), name, missing_bytes, context.now);
        let Some(permit) = permit else { return false };
        self.permits.push(permit);
        self.covered_bytes = bytes;
        true
    }
}

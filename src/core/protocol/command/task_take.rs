//! Parses `TASK.TAKE`. Proxies need its keys and timeout, and shards need the rest.

use std::time::Duration;

use super::blocking::timeout_of;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::{Args, request_of};

/// The maximum number of tasks in one reply.
const COUNT_MAX: i64 = 1000;
/// The same limit as for all other task times.
const LEASE_MAX_MS: i64 = (1 << 44) - 1;
const NOT_POSITIVE: &str = "ERR COUNT and LEASE must be positive, and a lease ends within 500 years";
const NOT_YES_OR_NO: &str = "ERR ATTACHED must be followed by yes or no";

/// `TASK.TAKE queue [COUNT n] [LEASE ms] [BLOCK ms] [OR queue ...]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TakeRequest {
    pub count: usize,
    /// The lease duration, if given.
    pub lease_ms: Option<u64>,
    /// Whether its client waits for a task.
    pub waits: bool,
    /// The `BLOCK` timeout. `None` means no timeout.
    pub timeout: Option<Duration>,
    /// The position of the additional queues.
    others: usize,
}

impl TakeRequest {
    /// The error is the reply for the client.
    pub fn parse(args: Args<'_>) -> Result<Self, &'static str> {
        let mut request = Self { count: 1, lease_ms: None, waits: false, timeout: None, others: other_queues(args) };
        for at in options(args) {
            let value = args.from(at + 1).next().ok_or(errors::SYNTAX)?;
            let number = || parse_i64(value).ok_or(errors::NOT_AN_INTEGER);
            let positive = |most| Some(number()?).filter(|it| (1..=most).contains(it)).ok_or(NOT_POSITIVE);
            match at {
                _ if args.is(at, "count") => request.count = positive(i64::MAX)?.min(COUNT_MAX) as usize,
                _ if args.is(at, "lease") => request.lease_ms = Some(positive(LEASE_MAX_MS)?.unsigned_abs()),
                _ if args.is(at, "block") => (request.waits, request.timeout) = (true, timeout_of(number()?)?),
                _ if args.is(at, "or") => {}
                _ => return Err(errors::SYNTAX),
            }
        }
        Ok(request)
    }

    /// The request without its `ATTACHED yes|no`, which only a proxy understands, and whether that says yes. `None` if it has none.
    pub fn without_attached(args: Args<'_>) -> Option<Result<(Vec<u8>, bool), &'static str>> {
        let mut found = options(args).filter(|at| args.is(*at, "attached"));
        let at = found.next()?;
        let is_attached = args.is(at + 1, "yes");
        if !is_attached && !args.is(at + 1, "no") {
            return Some(Err(NOT_YES_OR_NO));
        }
        if found.next().is_some() {
            return Some(Err(errors::SYNTAX));
        }
        let words = Vec::from_iter(args.from(0).take(at).chain(args.from(at + 2)));
        Some(Ok((request_of(&words), is_attached)))
    }

    /// Its words between the first queue and `OR`.
    pub fn options<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        args.from(2).take(self.others - 2 - usize::from(self.others < args.len()))
    }

    /// Its queues, in order.
    pub fn queues<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        std::iter::once(args.get(1)).chain(args.from(self.others))
    }
}

/// The positions of the option names, up to and including `OR`.
pub(super) fn options(args: Args<'_>) -> impl Iterator<Item = usize> {
    (2..args.len()).step_by(2).take_while(move |at| *at == 2 || !args.is(at - 2, "or"))
}

/// The position of the first queue after `OR`, or the end.
pub(super) fn other_queues(args: Args<'_>) -> usize {
    options(args).find(|at| args.is(*at, "or")).map_or(args.len(), |at| at + 1)
}

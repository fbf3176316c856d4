//! Parses the options of XREAD and XREADGROUP. The proxy and the shard share this code, since both need the keys and the timeout.

use std::ops::Range;
use std::time::Duration;

use super::blocking::timeout_of;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::topology::Level;
use crate::topology::history::REDIS_8_FROM;

const TIMEOUT_NOT_AN_INTEGER: &str = "ERR timeout is not an integer or out of range";
const UNBALANCED: &str = "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.";
const UNBALANCED_IN_GROUP: &str =
    "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.";
const GROUP_OF_XREAD: &str = "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.";
const NO_ACK_OF_XREAD: &str = "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.";
const CLAIM_OF_XREAD: &str = "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.";
const IDLE_NOT_AN_INTEGER: &str = "ERR min-idle-time is not an integer or out of range";
const NEGATIVE_IDLE: &str = "ERR min-idle-time must be a positive integer";
const NO_GROUP: &str = "ERR Missing GROUP option for XREADGROUP";

#[derive(Clone, Debug)]
pub struct StreamRead {
    /// The `BLOCK` timeout. `None` means no timeout.
    pub timeout: Option<Duration>,
    /// How many entries of each stream it wants at most.
    pub count: usize,
    /// `NOACK`: delivered entries are not added to the pending entries list.
    pub no_ack: bool,
    /// `CLAIM`: it first takes the pending entries that have been idle for this long.
    pub claim_idle_ms: Option<u64>,
    /// The positions of its keys. As many ids follow.
    pub keys: Range<usize>,
    /// The position of the group; the consumer follows.
    group: Option<usize>,
}

impl StreamRead {
    /// Parses `XREAD` or `XREADGROUP`. The error is the reply for the client.
    pub fn parse(args: Args<'_>, of_group: bool, level: Level) -> Result<Self, &'static str> {
        let mut read =
            Self { timeout: None, count: usize::MAX, no_ack: false, claim_idle_ms: None, keys: 0..0, group: None };
        let mut options = stream_options(args);
        while let Some(at) = options.next() {
            let more = args.len() - at - 1;
            let number = |error| parse_i64(args.get(at + 1)).ok_or(error);
            match () {
                () if args.is(at, "block") && more > 0 => read.timeout = timeout_of(number(TIMEOUT_NOT_AN_INTEGER)?)?,
                () if args.is(at, "count") && more > 0 => {
                    let count = usize::try_from(number(errors::NOT_AN_INTEGER)?).ok();
                    read.count = count.filter(|count| *count > 0).unwrap_or(usize::MAX);
                }
                () if args.is(at, "streams") && more % 2 == 1 => {
                    return Err(if of_group { UNBALANCED_IN_GROUP } else { UNBALANCED });
                }
                () if args.is(at, "streams") => read.keys = at + 1..at + 1 + more / 2,
                () if args.is(at, "group") && more > 1 => {
                    read.group = Some(of_group.then_some(at + 1).ok_or(GROUP_OF_XREAD)?)
                }
                () if args.is(at, "noack") => read.no_ack = of_group.then_some(true).ok_or(NO_ACK_OF_XREAD)?,
                () if args.is(at, "claim") && more > 0 && level >= REDIS_8_FROM => {
                    of_group.then_some(()).ok_or(CLAIM_OF_XREAD)?;
                    read.claim_idle_ms = Some(u64::try_from(number(IDLE_NOT_AN_INTEGER)?).map_err(|_| NEGATIVE_IDLE)?);
                    options.next();
                }
                () => return Err(errors::SYNTAX),
            }
        }
        match read.group {
            _ if read.keys.is_empty() => Err(errors::SYNTAX),
            None if of_group => Err(NO_GROUP),
            _ => Ok(read),
        }
    }

    /// Each key with its id.
    pub fn streams<'a>(&self, args: Args<'a>) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        args.from(self.keys.start).zip(args.from(self.keys.end))
    }

    /// The group and the consumer of XREADGROUP.
    pub fn member<'a>(&self, args: Args<'a>) -> Option<(&'a [u8], &'a [u8])> {
        self.group.map(|at| (args.get(at), args.get(at + 1)))
    }
}

/// The positions of the options before `STREAMS`. Their values are skipped, because a group may be named like an option.
/// The value of `CLAIM` is listed too, so that the keys of a request are the same at every feature level.
pub(super) fn stream_options(args: Args<'_>) -> impl Iterator<Item = usize> {
    let next = move |at: &usize| match () {
        () if *at >= args.len() || args.is(*at, "streams") => None,
        () if args.is(*at, "group") => Some(at + 3),
        () if args.is(*at, "block") || args.is(*at, "count") => Some(at + 2),
        () => Some(at + 1),
    };
    std::iter::successors(Some(1), next).filter(move |at| *at < args.len())
}

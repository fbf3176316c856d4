//! The wire and log encoding of a script or function call: `EVALSHA head numkeys key... arg...`, or `EVALSHA_RO`. Its keys are therefore
//! where the command table expects them, and it can be part of a transaction like any other request.
//!
//! The head, little endian: `u8 marks | u8 flags | u16 home | SHA | u32 length, function | u32 length, rights | source`. From
//! feature level 2 on, a bit among the flags announces a `u32` step limit before the source. From level 6 on, a mark
//! announces `u32 length, subscribers` between that limit and the source.

use std::sync::LazyLock;

use memchr::memmem::Finder;

use super::{ScriptFlags, Sha};
use crate::protocol::errors;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::topology::Slot;
use crate::topology::config::SCRIPT_STEPS_DEFAULT;

/// A source up to this length is included in every call, even in the log. That is cheaper than tracking it.
pub const SHORT_SOURCE_BYTES_MAX: usize = 256;

const HAS_SOURCE: u8 = 1;
const MAY_MOVE: u8 = 2;
const LACKS_MEMORY: u8 = 4;
const LACKS_DISK: u8 = 8;
const MAY_LOCK: u8 = 16;
const REPORTS_READS: u8 = 32;
const HAS_SUBSCRIBERS: u8 = 64;
const IS_TRACED: u8 = 128;
/// In the byte of the flags.
const HAS_STEPS_LIMIT: u8 = 64;
const NO_HOME: u16 = u16::MAX;
const FIXED_BYTES: usize = 32;
/// No RESP reply starts with this byte.
const ELSEWHERE: u8 = b'@';

/// The resource that the leader lacked when it accepted a call. Apply must not check (docs/internals/consistency.md: pure apply, R6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Memory use exceeds the limit.
    Memory,
    /// The shard's disks are nearly full.
    Disk,
    /// A member has so little memory that only commands that free some may run. Only prepares report this, from feature level 7.
    CriticalMemory,
}

impl Shortage {
    /// The error for a command that adds data.
    pub const fn error(self) -> &'static str {
        match self {
            Self::Memory | Self::CriticalMemory => errors::OUT_OF_MEMORY,
            Self::Disk => errors::DISK_FULL,
        }
    }
}

/// The header of a call: everything except its keys and arguments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallHead<'a> {
    /// The hash of the script, or of the function's library.
    pub sha: Sha,
    pub flags: ScriptFlags,
    /// Whether it may only read.
    pub read_only: bool,
    /// The slot that a call without keys belongs to.
    pub home: Option<Slot>,
    /// Whether to redirect the sender if the first key that the script uses is [elsewhere](write_elsewhere).
    pub may_move: bool,
    /// Whether to return [the commands that it ran](super::ScriptTrace).
    pub is_traced: bool,
    /// Whether to return [the keys that it read](super::KeysRead).
    pub reports_reads: bool,
    /// Whether to tell the sender if the script [needs locks](crate::protocol::internal::txn::NEEDS_LOCKS).
    pub may_lock: bool,
    /// The leader's verdict.
    pub shortage: Option<Shortage>,
    /// The cluster's step limit, unless it is the default. The call carries it, so that apply needs no catalog.
    pub steps_limit: Option<u32>,
    /// The function's name; empty for a script.
    pub function: &'a [u8],
    /// The caller's encoded ACL permissions. Empty means unrestricted.
    pub rights: &'a [u8],
    /// The [counts](super::SubscriberCounts) that its `PUBLISH` and `SPUBLISH` return. The leader or coordinator adds them.
    pub subscribers: &'a [u8],
    /// `None` if the shard already has the source.
    pub source: Option<&'a [u8]>,
}

impl<'a> CallHead<'a> {
    /// The head of a request, if that is a call.
    pub fn of(args: Args<'a>) -> Option<Self> {
        let read_only = args.name() == b"EVALSHA_RO";
        if args.len() < 3 || !read_only && args.name() != b"EVALSHA" {
            return None;
        }
        let (&[marks, flags, low, high], rest) = args.get(1).split_first_chunk()?;
        let (sha, rest) = rest.split_first_chunk()?;
        let (function, rest) = split_sized(rest)?;
        let (rights, rest) = split_sized(rest)?;
        let (steps_limit, rest) = match flags & HAS_STEPS_LIMIT {
            0 => (None, rest),
            _ => rest.split_first_chunk().map(|(steps, rest)| (Some(u32::from_le_bytes(*steps)), rest))?,
        };
        let (subscribers, source) = if marks & HAS_SUBSCRIBERS == 0 { (&[][..], rest) } else { split_sized(rest)? };
        let shortage = match marks & !(HAS_SOURCE | HAS_SUBSCRIBERS | MAY_MOVE | MAY_LOCK | REPORTS_READS | IS_TRACED) {
            0 => None,
            LACKS_MEMORY => Some(Shortage::Memory),
            LACKS_DISK => Some(Shortage::Disk),
            _ => return None,
        };
        Some(Self {
            sha: Sha(*sha),
            flags: ScriptFlags(flags & !HAS_STEPS_LIMIT),
            read_only,
            home: Slot::new(u16::from_le_bytes([low, high])),
            may_move: marks & MAY_MOVE != 0,
            is_traced: marks & IS_TRACED != 0,
            reports_reads: marks & REPORTS_READS != 0,
            may_lock: marks & MAY_LOCK != 0,
            shortage,
            steps_limit,
            function,
            rights,
            subscribers,
            source: (marks & HAS_SOURCE != 0).then_some(source),
        })
    }

    /// Appends a call with this head, and with the keys and arguments of a client's request or of another call.
    pub fn write(&self, args: Args<'_>, out: &mut Vec<u8>) {
        let source = self.source.unwrap_or_default();
        let limit = self.steps_limit.map(u32::to_le_bytes);
        let (limit, has_limit) = limit.as_ref().map_or((&[][..], 0), |limit| (limit, HAS_STEPS_LIMIT));
        let mut writer = ReplyWriter::new(out, false);
        writer.array(args.len());
        writer.raw(if self.read_only { b"$10\r\nEVALSHA_RO\r\n" } else { b"$7\r\nEVALSHA\r\n" });
        let has_subscribers = !self.subscribers.is_empty();
        let optional_bytes = limit.len() + if has_subscribers { size_of::<u32>() + self.subscribers.len() } else { 0 };
        writer.bulk_head(FIXED_BYTES + self.function.len() + self.rights.len() + optional_bytes + source.len());
        let mark = |mark, is_set| if is_set { mark } else { 0 };
        let marks = mark(HAS_SOURCE, self.source.is_some())
            | mark(MAY_MOVE, self.may_move)
            | mark(IS_TRACED, self.is_traced)
            | mark(REPORTS_READS, self.reports_reads)
            | mark(MAY_LOCK, self.may_lock)
            | mark(HAS_SUBSCRIBERS, has_subscribers)
            | mark(LACKS_MEMORY, self.shortage == Some(Shortage::Memory))
            | mark(LACKS_DISK, self.shortage == Some(Shortage::Disk));
        out.extend_from_slice(&[marks, self.flags.0 | has_limit]);
        out.extend_from_slice(&self.home.map_or(NO_HOME, Slot::number).to_le_bytes());
        out.extend_from_slice(&self.sha.0);
        for part in [self.function, self.rights] {
            out.extend_from_slice(&(part.len() as u32).to_le_bytes());
            out.extend_from_slice(part);
        }
        out.extend_from_slice(limit);
        if has_subscribers {
            out.extend_from_slice(&(self.subscribers.len() as u32).to_le_bytes());
            out.extend_from_slice(self.subscribers);
        }
        out.extend_from_slice(source);
        out.extend_from_slice(args.bytes_behind(1));
    }

    /// The step limit of the call, or of all calls in its transaction.
    pub fn steps_max(&self) -> u64 {
        self.steps_limit.map_or(SCRIPT_STEPS_DEFAULT, u64::from)
    }

    /// What clients call it by: the function's name, or the script's SHA.
    pub fn name(&self) -> Vec<u8> {
        if self.function.is_empty() { self.sha.hex().into() } else { self.function.into() }
    }
}

pub(super) fn split_sized(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

/// Whether a canonical request is a call that may write. Avoids a full parse.
#[inline]
pub fn is_call(request: &[u8]) -> bool {
    from_name(request).starts_with(b"$7\r\nEVALSHA")
}

/// Like [`is_call`], for a call that may only read.
#[inline]
pub fn is_read_call(request: &[u8]) -> bool {
    from_name(request).starts_with(b"$10\r\nEVALSHA_RO")
}

#[inline]
fn from_name(request: &[u8]) -> &[u8] {
    match request {
        [_, _, b'\r', b'\n', name @ ..] => name,
        _ => &request[request.iter().position(|byte| *byte == b'$').unwrap_or(0)..],
    }
}

/// Building a searcher takes longer than searching a short transaction.
static CALL_FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\nEVALSHA"));

/// Whether it is worth parsing a transaction for calls.
pub fn may_have_calls(transaction: &[u8]) -> bool {
    CALL_FINDER.find(transaction).is_some()
}

/// How many calls a request or a transaction has at most.
pub fn calls_max(bytes: &[u8]) -> usize {
    CALL_FINDER.find_iter(bytes).count()
}

/// Appends the internal redirect for a call that had no effect because its first key is in this slot. Clients never see it.
pub fn write_elsewhere(slot: Slot, out: &mut Vec<u8>) {
    out.push(ELSEWHERE);
    out.extend_from_slice(&slot.number().to_le_bytes());
}

/// Parses such a redirect.
pub fn read_elsewhere(answer: &[u8]) -> Option<Slot> {
    let &[ELSEWHERE, low, high] = answer else { return None };
    Slot::new(u16::from_le_bytes([low, high]))
}

//! How large a shard may grow before its leader has to look at the node's memory again (docs/internals/memory.md).
//!
//! Apply cannot read the memory limit (docs/internals/consistency.md: pure apply, R6), so the leader translates it into sizes of the
//! shard's data, which are equal on all replicas, and logs those.

use crate::protocol::wire::{Wire, wire_struct};
use crate::protocol::work_limit::WorkLimit;
use crate::topology::history::{GRANTS_FROM, OFFERS_FROM, SCARCITY_FROM};
use crate::topology::{Level, WriteId};

/// The payload of [`Entry::Ceiling`](crate::keyspace::Entry::Ceiling). Its first three numbers refer to [`Usage::bytes`](super::totals::Usage).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ceiling {
    /// A write that finds the shard larger than this pauses all writes that a proxy can retry.
    pub pause_bytes: u64,
    /// Above this size, the leader's node is full. Zero means that it is full whatever the shard's size.
    pub full_bytes: u64,
    /// What one request may add beyond its own length.
    pub grant_bytes: u64,
    /// What one request may take while it runs.
    pub work: WorkLimit,
    /// Writes pause while the long replies that their senders have not acknowledged exceed this size.
    pub reply_bytes: u64,
    /// Whether a member is running out of memory. Blocked clients may then take no more than `reply_bytes`.
    pub is_scarce: bool,
}

impl Ceiling {
    /// The most that a node offers for one shard's replies. Only from feature level 7 can a ceiling exceed it.
    pub const OFFERED_REPLY_BYTES_MAX: u64 = 64 << 20;

    /// For a node without a memory limit.
    pub const NONE: Self = Self {
        pause_bytes: u64::MAX,
        full_bytes: u64::MAX,
        grant_bytes: u64::MAX,
        work: WorkLimit::NONE,
        reply_bytes: u64::MAX,
        is_scarce: false,
    };

    #[inline]
    pub const fn has_grant(self) -> bool {
        self.grant_bytes != u64::MAX
    }

    #[inline]
    pub const fn limits_replies(self) -> bool {
        self.reply_bytes != u64::MAX
    }

    /// Whether any member's offer has gone into it.
    pub const fn has_offer(self) -> bool {
        self.work.is_set() || self.limits_replies()
    }

    pub fn put(self, level: Level, out: &mut Vec<u8>) {
        self.pause_bytes.put(out);
        self.full_bytes.put(out);
        if level >= GRANTS_FROM {
            self.grant_bytes.put(out);
        }
        if level >= OFFERS_FROM {
            self.work.0.put(out);
            self.reply_bytes.put(out);
        }
        if level >= SCARCITY_FROM {
            self.is_scarce.put(out);
        }
    }

    pub fn take(level: Level, rest: &mut &[u8]) -> Option<Self> {
        Some(Self {
            pause_bytes: u64::take(rest)?,
            full_bytes: u64::take(rest)?,
            grant_bytes: if level >= GRANTS_FROM { u64::take(rest)? } else { u64::MAX },
            work: if level >= OFFERS_FROM { WorkLimit(u64::take(rest)?) } else { WorkLimit::NONE },
            reply_bytes: if level >= OFFERS_FROM { u64::take(rest)? } else { u64::MAX },
            is_scarce: level >= SCARCITY_FROM && bool::take(rest)?,
        })
    }
}

/// A shard's ceiling, and what its writes wait for. This is replicated state.
#[derive(Clone, Copy, Debug)]
pub struct WriteGate {
    ceiling: Ceiling,
    is_paused: bool,
    wanted: Option<Wanted>,
}

wire_struct! {
    /// A request that was rolled back after adding so much.
    pub struct Wanted {
        pub write: WriteId,
        pub bytes: u64,
    }
}

impl WriteGate {
    pub const OPEN: Self = Self { ceiling: Ceiling::NONE, is_paused: false, wanted: None };

    pub const fn ceiling(&self) -> Ceiling {
        self.ceiling
    }

    /// Whether a write has been refused since the last [`Entry::Resume`](crate::keyspace::Entry::Resume).
    pub const fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// The last request that exceeded its grant, until as much has been added, or the leader has stopped waiting for it.
    pub const fn wanted(&self) -> Option<Wanted> {
        self.wanted
    }

    pub fn set_ceiling(&mut self, ceiling: Ceiling) {
        self.ceiling = ceiling;
        self.wanted.take_if(|wanted| !self.is_paused && ceiling.grant_bytes < wanted.bytes);
    }

    pub const fn pause(&mut self) {
        self.is_paused = true;
    }

    pub const fn pause_for(&mut self, wanted: Wanted) {
        self.pause();
        self.wanted = Some(wanted);
    }

    pub const fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Notes a request that has stayed within its grant. A retry need not add exactly what its first run did.
    pub fn note_growth(&mut self, bytes: u64) {
        self.wanted.take_if(|wanted| bytes >= wanted.bytes / 2);
    }

    pub fn put(&self, level: Level, out: &mut Vec<u8>) {
        self.ceiling.put(level, out);
        out.push(u8::from(self.is_paused));
        if level >= GRANTS_FROM {
            self.wanted.put(out);
        }
    }

    pub fn take(level: Level, rest: &mut &[u8]) -> Option<Self> {
        Some(Self {
            ceiling: Ceiling::take(level, rest)?,
            is_paused: u8::take(rest)? != 0,
            wanted: if level >= GRANTS_FROM { Wire::take(rest)? } else { None },
        })
    }
}

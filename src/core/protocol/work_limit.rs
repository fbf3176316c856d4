//! The limit on one request's working memory, and the sizes that follow from it (docs/internals/containers.md).
//!
//! A logged request's limit is in its shard's ceiling, and decides its result. So changing a factor here needs a feature level.

/// A read's reply is in memory twice: where it was built, and in its connection's output. A logged one is also in the reply cache.
const READ_REPLY_COPIES: u64 = 2;
const LOGGED_REPLY_COPIES: u64 = 3;
/// A request is in its connection's buffer, in the log and on its way to the disk, and then becomes data.
const REQUEST_COPIES: u64 = 4;
/// What passes between shards is copied into answers, messages and frames at both ends.
const TRAVELING_COPIES: u64 = 6;
/// All engines work at once, and never wait for memory. So they build only replies of up to 1/N of the limit.
const IN_PLACE_ONE_IN: u64 = 32;
const IN_PLACE_BYTES_MIN: usize = 1 << 20;

/// How many bytes a request may take while it runs, counting all copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkLimit(pub u64);

impl WorkLimit {
    /// For nodes without a container. Nothing is counted.
    pub const NONE: Self = Self(u64::MAX);

    #[inline]
    pub const fn is_set(self) -> bool {
        self.0 != Self::NONE.0
    }

    /// What remains once so many bytes are taken.
    #[inline]
    #[must_use]
    pub const fn less(self, bytes: u64) -> Self {
        if self.is_set() { Self(self.0.saturating_sub(bytes)) } else { self }
    }

    /// For work that must not fail, but still waits for its turn in the node's pool.
    #[must_use]
    pub const fn lifted(self) -> Self {
        if self.is_set() { Self(u64::MAX - 1) } else { self }
    }

    #[must_use]
    pub const fn less_logged_reply(self, bytes: usize) -> Self {
        self.less(bytes as u64 * LOGGED_REPLY_COPIES)
    }

    /// What Lua may hold. It takes half as much again, because growing tables move.
    pub const fn lua_bytes(self) -> usize {
        self.part(3) * 2
    }

    #[inline]
    pub const fn read_reply_bytes(self) -> usize {
        self.part(READ_REPLY_COPIES)
    }

    pub const fn logged_reply_bytes(self) -> usize {
        self.part(LOGGED_REPLY_COPIES)
    }

    pub const fn request_bytes(self) -> usize {
        self.part(REQUEST_COPIES)
    }

    pub const fn traveling_bytes(self) -> usize {
        self.part(TRAVELING_COPIES)
    }

    /// A longer reply is measured first, and then built on a fork.
    #[inline]
    pub fn in_place_bytes(self) -> usize {
        self.part(IN_PLACE_ONE_IN).max(IN_PLACE_BYTES_MIN)
    }

    #[inline]
    const fn part(self, one_in: u64) -> usize {
        (self.0 / one_in) as usize
    }
}

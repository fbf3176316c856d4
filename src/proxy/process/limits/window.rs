//! Flow control for one client's pipeline. The size of a reply is unknown until it arrives, so it is predicted from earlier replies.

/// The replies to one client's unanswered requests should add up to about this much.
const WINDOW_BYTES: usize = 8 << 20;
/// How many requests a [`SlowStart`] admits at first, and by which factor that grows.
const SLOW_START_FIRST: u32 = 32;
const SLOW_START_GROWTH: u32 = 4;

/// How many requests of a client may be unanswered: the pipeline limit while replies are small, fewer while they are large.
#[derive(Debug)]
pub struct Window {
    /// Requests that are not answered.
    pub in_flight: u32,
    depth: u32,
    depth_max: u32,
    /// Replies since `depth` was last adjusted, and their bytes.
    replies: u32,
    reply_bytes: usize,
}

impl Window {
    pub const fn new(depth_max: u32) -> Self {
        Self { in_flight: 0, depth: depth_max, depth_max, replies: 0, reply_bytes: 0 }
    }

    /// How many requests may be unanswered.
    pub const fn depth(&self) -> u32 {
        self.depth
    }

    #[inline]
    pub const fn has_room(&self) -> bool {
        self.in_flight < self.depth
    }

    /// Whether the window has shrunk below what was already taken. The backend then has to pace those requests.
    #[inline]
    pub const fn is_overfull(&self) -> bool {
        self.in_flight > self.depth
    }

    #[inline]
    pub fn note_reply(&mut self, bytes: usize) {
        self.replies += 1;
        self.reply_bytes += bytes;
        if self.reply_bytes >= WINDOW_BYTES || self.replies >= self.depth {
            self.adjust();
        }
    }

    // Inline although it is rare: a call would make every reply save registers.
    #[inline]
    fn adjust(&mut self) {
        if self.reply_bytes >= WINDOW_BYTES {
            self.depth = self.replies;
        } else if self.reply_bytes <= WINDOW_BYTES / 2 {
            self.depth = self.depth.saturating_mul(2).min(self.depth_max);
        }
        (self.replies, self.reply_bytes) = (0, 0);
    }
}

/// Admits few requests at first and more with each round trip, so that the [`Window`] sees some replies before a whole pipeline is sent.
#[derive(Debug)]
pub struct SlowStart {
    limit: u32,
    is_reached: bool,
}

impl Default for SlowStart {
    fn default() -> Self {
        Self { limit: SLOW_START_FIRST, is_reached: false }
    }
}

impl SlowStart {
    /// Holds nothing back.
    pub const FINISHED: Self = Self { limit: u32::MAX, is_reached: false };
    /// Begins with a single request.
    pub const FROM_ONE: Self = Self { limit: 1, is_reached: false };

    /// Whether the next request has to wait for the `sent` ones. `applies` says whether it is of a kind that is limited.
    #[inline]
    pub fn holds(&mut self, sent: u32, applies: impl FnOnce() -> bool) -> bool {
        let holds = sent >= self.limit && applies();
        if holds {
            self.is_reached = true;
        }
        holds
    }

    /// Everything that was sent has been answered.
    pub fn end_round(&mut self) {
        if std::mem::take(&mut self.is_reached) {
            self.limit = self.limit.saturating_mul(SLOW_START_GROWTH);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_size_of_replies() {
        let mut window = Window::new(1024);
        let mut depth_after = |count, bytes| {
            (0..count).for_each(|_| window.note_reply(bytes));
            window.depth()
        };
        assert_eq!(depth_after(5_000, 100), 1024);
        assert_eq!(depth_after(16, 1 << 20), 8);
        assert_eq!(depth_after(1_000, 1 << 20), 8);
        assert_eq!(depth_after(2, 64 << 20), 1);
        assert_eq!(depth_after(1_023, 100), 1024);
    }

    #[test]
    fn slow_start_grows_only_when_it_was_the_limit() {
        let mut start = SlowStart::default();
        assert!(!start.holds(31, || true) && !start.holds(500, || false));
        start.end_round();
        assert!(start.holds(32, || true));
        start.end_round();
        assert!(!start.holds(127, || true) && start.holds(128, || true));
    }
}

//! Size limits for client requests.

/// Limits on one client request. Memory grows with the bytes received, and these limits bound how many are buffered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Arguments of one request, the command's name included.
    pub args_max: u32,
    /// One argument (`proto-max-bulk-len`).
    pub bulk_bytes_max: u32,
    /// One request, including its framing.
    pub request_bytes_max: u32,
    /// An inline request, and the line that holds a length.
    pub line_bytes_max: u32,
}

impl Limits {
    /// For a client that has yet to log in, as in Redis.
    pub const BEFORE_LOGIN: Self =
        Self { args_max: 10, bulk_bytes_max: 16 * 1024, request_bytes_max: 192 * 1024, line_bytes_max: 64 * 1024 };
    /// For the Sentinel port, where one command may name all subscriptions of a client, and too many get an ordinary error.
    pub const SENTINEL: Self = Self { args_max: 256, ..Self::BEFORE_LOGIN };
}

impl Default for Limits {
    /// The limits exceed the maximum value size (64 MiB), so that a slightly oversized value gets a specific error and the connection
    /// stays open.
    fn default() -> Self {
        Self {
            args_max: 1024 * 1024,
            bulk_bytes_max: 80 * 1024 * 1024,
            request_bytes_max: 256 * 1024 * 1024,
            line_bytes_max: 64 * 1024,
        }
    }
}

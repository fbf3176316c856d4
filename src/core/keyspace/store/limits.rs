//! Size limits that affect replies. They are replicated state rather than process settings, and change only through the log
//! (docs/internals/consistency.md: pure apply, R6).

use crate::protocol::excess::VALUE_BYTES_MAX;

/// The size limits that apply enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueLimits {
    pub key_bytes_max: u32,
    pub value_bytes_max: u32,
}

impl Default for ValueLimits {
    fn default() -> Self {
        Self { key_bytes_max: 64 * 1024, value_bytes_max: VALUE_BYTES_MAX }
    }
}

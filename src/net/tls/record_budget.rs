//! How many more records a TLS session may send. TLS 1.2 cannot update its keys, so rustls closes a connection at its cipher's limit,
//! and drops whatever was still to be sent. With AES-GCM, that limit is 2^24 records.

use rustls::SupportedCipherSuite;

/// The most that rustls puts into one record.
const RECORD_BYTES: usize = 16 * 1024;
/// This part of the limit is kept for what is in flight. It exceeds the number of requests that a connection may have unanswered.
const RESERVE_ONE_IN: u64 = 16;

#[derive(Debug)]
pub struct RecordBudget {
    /// The records that are left, without the reserve.
    left: u64,
}

impl Default for RecordBudget {
    fn default() -> Self {
        Self { left: u64::MAX }
    }
}

impl RecordBudget {
    pub fn of(suite: Option<SupportedCipherSuite>) -> Self {
        let Some(SupportedCipherSuite::Tls12(suite)) = suite else { return Self::default() };
        let limit = limit_for_tests().unwrap_or(suite.common.confidentiality_limit);
        Self { left: limit - limit / RESERVE_ONE_IN }
    }

    /// Counts one write of so many bytes.
    pub fn spend(&mut self, bytes: usize) {
        let was_low = self.is_low();
        self.left = self.left.saturating_sub(bytes.div_ceil(RECORD_BYTES) as u64);
        if self.is_low() && !was_low {
            tracing::info!(
                "a TLS 1.2 connection has nearly used up its keys, and closes once its requests are answered; TLS 1.3 has no such limit"
            );
        }
    }

    pub const fn is_low(&self) -> bool {
        self.left == 0
    }
}

/// Reaching the real limit takes minutes, so a debug build accepts a lower one.
fn limit_for_tests() -> Option<u64> {
    cfg!(debug_assertions).then(|| std::env::var("PONTOON_TLS_RECORDS").ok()?.parse().ok())?
}

//! Write IDs for exactly-once retries, and the reasons for cancelling a blocked request. Frames and log entries encode them identically.
//!
//! A write with an ID may be retried across broken connections and leader changes until its outcome is known. The shard executes it once
//! and returns the same reply every time (docs/internals/consistency.md: named writes, R9).

use crate::topology::{LogTime, SessionId, WriteId};

/// A write ID, with the metadata that the shard needs to deduplicate retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub id: WriteId,
    /// Low-water mark: all of the session's sequence numbers below this one are answered and will never be retried.
    pub low: u64,
    /// First-sent time: the shard's log time as the sender knew it on the first attempt. Retries keep it unchanged.
    pub born: LogTime,
}

pub const IDENTITY_BYTES: usize = 16 + 3 * 8;

impl Identity {
    /// Appends the identity, little endian: session, sequence, low, born.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut bytes = [0; IDENTITY_BYTES];
        bytes[..16].copy_from_slice(&self.id.session.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.id.sequence.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.low.to_le_bytes());
        bytes[32..].copy_from_slice(&self.born.get().to_le_bytes());
        out.extend_from_slice(&bytes);
    }

    /// Decodes an identity. Every byte pattern is valid.
    pub fn decode(bytes: &[u8; IDENTITY_BYTES]) -> Self {
        let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let session = u128::from_le_bytes(bytes[..16].try_into().expect("sixteen bytes"));
        let id = WriteId { session: SessionId(session), sequence: number(16) };
        Self { id, low: number(24), born: LogTime(number(32)) }
    }
}

/// Why a blocked client stops waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum CancelHow {
    /// The timeout expired, or `CLIENT UNBLOCK` was called. The client gets its command's nil reply.
    Timeout = 1,
    /// `CLIENT UNBLOCK ERROR`: it gets that error.
    Unblocked = 2,
    /// The client is gone, and nothing will receive its reply.
    Gone = 3,
    /// Like `Gone`, but anything granted to the client is returned. Applies to a wait for tasks (feature level 1) or for a place in a group
    /// (feature level 2).
    Unread = 4,
    /// Not for a wait: the reply to this write is no longer needed, although `low` has not passed it (feature level 6).
    Received = 5,
}

impl CancelHow {
    pub fn from_byte(byte: u8) -> Option<Self> {
        [Self::Timeout, Self::Unblocked, Self::Gone, Self::Unread, Self::Received]
            .into_iter()
            .find(|how| *how as u8 == byte)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_reads_back() {
        let id = WriteId { session: SessionId(u128::MAX - 1), sequence: 7 };
        let identity = Identity { id, low: 5, born: LogTime(9) };
        let mut out = Vec::new();
        identity.encode(&mut out);
        assert_eq!(Identity::decode(&out.try_into().unwrap()), identity);
        for how in [CancelHow::Timeout, CancelHow::Unblocked, CancelHow::Gone] {
            assert_eq!(CancelHow::from_byte(how as u8), Some(how));
        }
        assert_eq!(CancelHow::from_byte(15), None);
    }
}

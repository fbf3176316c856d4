//! What names a write for ever, and why a wait ends: the same bytes in frames and log entries.
//!
//! A write with an identity may be sent again, through broken connections and leader changes, until its outcome is
//! known: the shard executes it once and gives the same reply every time (docs/internals/consistency.md: named writes, R9).

use crate::topology::{LogTime, SessionId, WriteId};

/// A write's name, and what its sender says of its others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The name.
    pub id: WriteId,
    /// Every sequence of the session below this one is answered: nobody asks for its reply again.
    pub low: u64,
    /// The shard's log time as the sender knew it when the write was first sent; never refreshed.
    pub born: LogTime,
}

/// The length of an encoded [`Identity`].
pub const IDENTITY_BYTES: usize = 16 + 3 * 8;

impl Identity {
    /// Appends the identity, little endian: session, sequence, low, born.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.session.0.to_le_bytes());
        out.extend_from_slice(&self.id.sequence.to_le_bytes());
        out.extend_from_slice(&self.low.to_le_bytes());
        out.extend_from_slice(&self.born.get().to_le_bytes());
    }

    /// Reads an identity; any bytes are one.
    pub fn decode(bytes: &[u8; IDENTITY_BYTES]) -> Self {
        let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let session = u128::from_le_bytes(bytes[..16].try_into().expect("sixteen bytes"));
        let id = WriteId { session: SessionId(session), sequence: number(16) };
        Self { id, low: number(24), born: LogTime(number(32)) }
    }
}

/// Why a blocked client waits no longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum CancelHow {
    /// Its time is over, or `CLIENT UNBLOCK` says so: it gets the nil of its command.
    Timeout = 1,
    /// `CLIENT UNBLOCK ERROR`: it gets that error.
    Unblocked = 2,
    /// It is gone, and so is whoever would take its answer.
    Gone = 3,
    /// The same, of a client that waited for tasks or, from level 2 on, for a place in a group: what it was given is given back. From
    /// level 1 on.
    Unread = 4,
}

impl CancelHow {
    /// The reason of this number.
    pub fn from_byte(byte: u8) -> Option<Self> {
        [Self::Timeout, Self::Unblocked, Self::Gone, Self::Unread].into_iter().find(|how| *how as u8 == byte)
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

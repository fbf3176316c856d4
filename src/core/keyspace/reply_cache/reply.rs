//! A cached reply. Most are a few bytes long and need no heap allocation.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::keyspace::store::ceiling::Ceiling;
use crate::topology::Slot;

/// Replies up to this length are stored inline.
const SHORT_BYTES_MAX: usize = 22;
/// The accounted size of a record, and the overhead of a long reply. Eviction depends on these, so they must be equal in every build.
const KEPT_BYTES: usize = 48;
const LONG_BYTES: usize = 16;

#[derive(Clone)]
pub struct Reply(Form);

#[derive(Clone)]
enum Form {
    Short {
        length: u8,
        bytes: [u8; SHORT_BYTES_MAX],
    },
    Long(Arc<[u8]>),
    /// A long reply that its sender will soon acknowledge. It counts against the ceiling's limit on replies, and not as data.
    /// Replies to blocking commands are not transient, except those to `XREAD` and `XREADGROUP`.
    Transient(Arc<[u8]>),
}

impl Reply {
    /// The length from which a reply is transient.
    pub const TRANSIENT_BYTES_MIN: usize = 1 << 10;

    /// A reply that its proxy acknowledges.
    #[inline]
    pub fn of_write(reply: &[u8], ceiling: Ceiling) -> Self {
        if reply.len() >= Self::TRANSIENT_BYTES_MIN && ceiling.limits_replies() {
            Self::transient(reply)
        } else {
            Self::new(reply)
        }
    }

    pub fn transient(reply: &[u8]) -> Self {
        Self(Form::Transient(reply.into()))
    }

    pub const fn is_transient(&self) -> bool {
        matches!(self.0, Form::Transient(_))
    }

    pub fn new(reply: &[u8]) -> Self {
        if reply.len() > SHORT_BYTES_MAX {
            return Self(Form::Long(reply.into()));
        }
        let mut bytes = [0; SHORT_BYTES_MAX];
        bytes[..reply.len()].copy_from_slice(reply);
        Self(Form::Short { length: reply.len() as u8, bytes })
    }
}

impl Deref for Reply {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Form::Short { length, bytes } => &bytes[..usize::from(*length)],
            Form::Long(bytes) | Form::Transient(bytes) => bytes,
        }
    }
}

impl PartialEq for Reply {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Reply {}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.escape_ascii().to_string())
    }
}

/// The cached outcome of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CachedAnswer {
    /// It was executed, and this is its reply.
    Reply(Reply),
    /// A blocking command whose client had disconnected. It consumed nothing.
    Gone,
}

/// A record of the reply cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The write's sequence number within its session.
    pub sequence: u64,
    /// The slot with which the record migrates, or `None` if the write had no key.
    pub slot: Option<Slot>,
    pub answer: CachedAnswer,
}

impl Kept {
    /// The length of its reply, if that is transient.
    #[inline]
    pub fn transient_bytes(&self) -> u64 {
        if let CachedAnswer::Reply(Reply(Form::Transient(bytes))) = &self.answer { bytes.len() as u64 } else { 0 }
    }

    /// The approximate memory usage.
    pub fn bytes(&self) -> u64 {
        let long = match &self.answer {
            CachedAnswer::Reply(reply) if reply.len() > SHORT_BYTES_MAX => reply.len() + LONG_BYTES,
            CachedAnswer::Reply(_) | CachedAnswer::Gone => 0,
        };
        (KEPT_BYTES + long) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_of_every_length_read_back() {
        for length in [0, 1, SHORT_BYTES_MAX, SHORT_BYTES_MAX + 1, 5000] {
            let bytes: Vec<u8> = (0..length).map(|at| at as u8).collect();
            let (one, other) = (Reply::new(&bytes), Reply::new(&bytes));
            assert!(*one == *bytes && one == other);
        }
        assert!(size_of::<Kept>() <= KEPT_BYTES, "a million of them may be kept");
    }
}

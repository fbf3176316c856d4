//! What stands in for a large value that is on disk (docs/internals/disk.md).

use super::{Hash, Value, ValueType};
use crate::keyspace::value::{Collection, ExpireAt};

/// Enough of a value to account for it, replace it or remove it. It is never changed in place (D3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The form of the value's stream.
    pub form: u8,
    /// The size of the value's stream.
    pub size: u64,
    pub heap_bytes: u64,
    pub next_field_expiry: Option<ExpireAt>,
    /// When the last field of a hash expires, if all of them do.
    pub gone_at: Option<ExpireAt>,
}

impl Head {
    pub fn of(value: &Value) -> Self {
        if let Value::Head(head) = value {
            return **head;
        }
        Self {
            form: value.stream_form(),
            size: value.stream_size(),
            heap_bytes: value.heap_bytes() as u64,
            next_field_expiry: value.next_field_expiry(),
            gone_at: Hash::of(value).and_then(Hash::gone_at),
        }
    }

    /// The high half of a form is the number of its type.
    pub const fn value_type(&self) -> ValueType {
        ValueType::ALL[self.form as usize >> 4]
    }

    /// Whether the form belongs to a known type. Check this before using a head that was read from disk.
    pub const fn has_type(&self) -> bool {
        (self.form as usize >> 4) < ValueType::ALL.len()
    }

    /// Called where a command uses the value of a head, which is a bug in `DiskView::needs`.
    #[cold]
    pub fn not_fetched() -> ! {
        panic!("a value was used before it was fetched");
    }
}

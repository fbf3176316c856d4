//! Binary serialization of enums and structs: a variant tag, then the fields in order. Numbers are little endian, and byte strings have a
//! `u32` length prefix.

use std::time::Duration;

use super::internal::identity::{IDENTITY_BYTES, Identity};
use super::internal::migration::SlotSeal;
use super::script::Shortage;
use crate::topology::{
    ClusterId, Database, Epoch, Level, LogIndex, LogTime, MoveId, ReplicaId, Revision, Selection, SessionId, ShardId,
    Slot, SlotEpoch, SlotLocation, Term, WriteId,
};

pub trait Wire<'a>: Sized {
    /// Appends the encoded value.
    fn put(&self, out: &mut Vec<u8>);
    /// Decodes one value and advances `rest`. Returns `None` if the input is malformed.
    fn take(rest: &mut &'a [u8]) -> Option<Self>;

    /// About the length of the encoded value, for reserving a buffer.
    fn size_hint(&self) -> usize {
        size_of::<Self>()
    }

    fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.size_hint());
        self.put(&mut out);
        out
    }

    /// Decodes a value that fills `bytes`.
    fn decoded(mut bytes: &'a [u8]) -> Option<Self> {
        Self::take(&mut bytes).filter(|_| bytes.is_empty())
    }

    /// Decodes consecutive values.
    fn all_in(mut bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || Self::take(&mut bytes))
    }

    /// Whether `bytes` consists entirely of valid values.
    fn fill(mut bytes: &'a [u8]) -> bool {
        while !bytes.is_empty() {
            if Self::take(&mut bytes).is_none() {
                return false;
            }
        }
        true
    }
}

macro_rules! numbers {
    ($($number:ty)*) => {$(
        impl Wire<'_> for $number {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn take(rest: &mut &[u8]) -> Option<Self> {
                Some(Self::from_le_bytes(rest.split_off(..size_of::<Self>())?.try_into().ok()?))
            }
        }
    )*};
}
numbers!(u8 u16 u32 u64 u128 i64 f64);

/// Implements `Wire` by converting to and from another type.
macro_rules! written_as {
    ($($own:ty => $other:ty: $to:expr, $from:expr;)*) => {$(
        impl Wire<'_> for $own {
            fn put(&self, out: &mut Vec<u8>) {
                let to: fn(Self) -> $other = $to;
                to(*self).put(out);
            }

            fn take(rest: &mut &[u8]) -> Option<Self> {
                let from: fn($other) -> Option<Self> = $from;
                <$other>::take(rest).and_then(from)
            }
        }
    )*};
}
written_as! {
    bool => u8: u8::from, |byte| Some(byte != 0);
    Duration => u64: |span| span.as_micros() as u64, |micros| Some(Duration::from_micros(micros));
    SessionId => u128: |session| session.0, |bits| Some(SessionId(bits));
    ShardId => u64: ShardId::get, |number| Some(ShardId(number));
    ReplicaId => u64: ReplicaId::get, |number| Some(ReplicaId(number));
    ClusterId => u128: |cluster| cluster.0, |bits| Some(ClusterId(bits));
    LogIndex => u64: LogIndex::get, |number| Some(LogIndex(number));
    Term => u64: Term::get, |number| Some(Term(number));
    Revision => u64: Revision::get, |number| Some(Revision(number));
    Epoch => u64: Epoch::get, |number| Some(Epoch(number));
    LogTime => u64: LogTime::get, |number| Some(LogTime(number));
    Slot => u16: Slot::number, Slot::new;
    Level => u8: |level| level.0, |number| Some(Level(number));
    Database => u8: Database::byte, Database::from_byte;
    Shortage => u8: |it| it as u8, |byte| [Shortage::Memory, Shortage::Disk, Shortage::CriticalMemory].get(usize::from(byte)).copied();
}

impl Wire<'_> for Selection {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.encode());
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        let bytes = rest.split_off(..Self::BYTES)?.try_into().ok()?;
        Self::decode_any(bytes)
    }
}

impl Wire<'_> for Identity {
    fn put(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        Some(Self::decode(rest.split_off(..IDENTITY_BYTES)?.try_into().ok()?))
    }
}

/// Implements `Wire` for structs that are defined elsewhere, as their fields in this order.
macro_rules! written_by_field {
    ($($own:ident: $($field:ident)*;)*) => {$(
        impl Wire<'_> for $own {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn take(rest: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Wire::take(rest)?),* })
            }
        }
    )*};
}
written_by_field! {
    MoveId: source number;
    SlotEpoch: slot epoch;
    SlotLocation: slot owner epoch;
    SlotSeal: version last_removal_version digest;
    WriteId: session sequence;
}

impl<'a> Wire<'a> for &'a [u8] {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self);
    }

    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let length = u32::take(rest)?;
        rest.split_off(..length as usize)
    }

    fn size_hint(&self) -> usize {
        size_of::<u32>() + self.len()
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        if bool::take(rest)? { T::take(rest).map(Some) } else { Some(None) }
    }
}

impl<'a, T: Wire<'a>> Wire<'a> for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        (0..u32::take(rest)?).map(|_| T::take(rest)).collect()
    }
}

impl<'a, A: Wire<'a>, B: Wire<'a>> Wire<'a> for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        Some((A::take(rest)?, B::take(rest)?))
    }
}

/// Defines an enum together with its encoding, so that the two cannot diverge.
#[macro_export]
macro_rules! wire_enum {
    (
        $(#[$doc:meta])* pub enum $name:ident $(<$life:lifetime>)? {
            $($(#[$variant_doc:meta])* $variant:ident $({ $($field:ident: $kind:ty),* })? = $tag:literal,)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs, reason = "a variant's comment names its fields")]
        pub enum $name $(<$life>)? {
            $($(#[$variant_doc])* $variant $({ $($field: $kind),* })?,)*
        }

        impl $(<$life>)? $name $(<$life>)? {
            const fn tag(&self) -> u8 {
                match self {
                    $(Self::$variant { .. } => $tag,)*
                }
            }
        }

        impl<'a> Wire<'a> for $name $(<$life>)? {
            fn put(&self, out: &mut Vec<u8>) {
                out.push(self.tag());
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        $($($field.put(out);)*)?
                    })*
                }
            }

            fn take(rest: &mut &'a [u8]) -> Option<Self> {
                match u8::take(rest)? {
                    $($tag => Some(Self::$variant $({ $($field: Wire::take(rest)?),* })?),)*
                    _ => None,
                }
            }

            fn size_hint(&self) -> usize {
                match self {
                    $(Self::$variant $({ $($field),* })? => 1 $($(+ $field.size_hint())*)?,)*
                }
            }
        }
    };
}
pub use wire_enum;

/// Defines a struct together with its encoding.
#[macro_export]
macro_rules! wire_struct {
    (
        $(#[$doc:meta])* pub struct $name:ident $(<$life:lifetime>)? {
            $($(#[$field_doc:meta])* pub $field:ident: $kind:ty,)*
        }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $name $(<$life>)? {
            $($(#[$field_doc])* pub $field: $kind,)*
        }

        impl<'a> Wire<'a> for $name $(<$life>)? {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn take(rest: &mut &'a [u8]) -> Option<Self> {
                Some(Self { $($field: Wire::take(rest)?,)* })
            }

            fn size_hint(&self) -> usize {
                0 $(+ self.$field.size_hint())*
            }
        }
    };
}
pub use wire_struct;

/// Appends a number in LEB128: seven bits per byte, the lowest first.
pub fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads what [`put_varint`] wrote.
#[inline]
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    let digits = bytes.split_off(..length)?;
    Some(digits.iter().rev().fold(0, |number, digit| number << 7 | u64::from(digit & 0x7f)))
}

/// Takes a `T` from a stream that may continue with something else.
pub fn take_if_present<'a, T: Wire<'a>>(rest: &mut &'a [u8]) -> Option<T> {
    let mut after = *rest;
    T::take(&mut after).inspect(|_| *rest = after)
}

//! Enums as bytes: a tag, then the fields in order. Numbers are little endian, and byte strings follow their `u32` length.

use std::time::Duration;

use crate::topology::{SessionId, ShardId};

/// What can be a field.
pub trait Wire<'a>: Sized {
    /// Appends it.
    fn put(&self, out: &mut Vec<u8>);
    /// Cuts one off `rest`; none: that starts with something else.
    fn take(rest: &mut &'a [u8]) -> Option<Self>;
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
numbers!(u8 u32 u64 u128);

/// Types that are written as another one.
macro_rules! written_as {
    ($($own:ty => $other:ty: $to:expr, $from:expr;)*) => {$(
        impl Wire<'_> for $own {
            fn put(&self, out: &mut Vec<u8>) {
                let to: fn(Self) -> $other = $to;
                to(*self).put(out);
            }

            fn take(rest: &mut &[u8]) -> Option<Self> {
                <$other>::take(rest).map($from)
            }
        }
    )*};
}
written_as! {
    bool => u8: u8::from, |byte| byte != 0;
    Duration => u64: |span| span.as_micros() as u64, Duration::from_micros;
    SessionId => u128: |session| session.0, SessionId;
    ShardId => u64: ShardId::get, ShardId;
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

/// Defines an enum together with its bytes, so that the two cannot differ.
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
        }
    };
}
pub(super) use wire_enum;

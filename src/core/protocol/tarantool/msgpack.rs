//! Reads MessagePack in place, and writes the few values that a proxy sends on its own.

use rmp::{Marker, decode, encode};

/// The remaining input. A method returns `None` if the input is cut off, or has another type; the position is undefined then.
#[derive(Clone, Copy, Debug)]
pub struct Unpacker<'a>(pub &'a [u8]);

impl<'a> Unpacker<'a> {
    fn marker(self) -> Option<Marker> {
        self.0.first().map(|byte| Marker::from_u8(*byte))
    }

    pub fn is_unsigned(self) -> bool {
        matches!(self.marker(), Some(Marker::FixPos(_) | Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64))
    }

    /// As in Tarantool, a signed encoding does not count, whatever its value.
    pub fn unsigned(&mut self) -> Option<u64> {
        if self.is_unsigned() { decode::read_int(&mut self.0).ok() } else { None }
    }

    pub fn integer(&mut self) -> Option<i128> {
        decode::read_int(&mut self.0).ok()
    }

    /// A 64-bit float that stands for exactly one integer.
    pub fn whole_float(&mut self) -> Option<i128> {
        let number = decode::read_f64(&mut self.0).ok()?;
        (number.fract() == 0.0 && number.abs() < (1_u64 << f64::MANTISSA_DIGITS) as f64).then_some(number as i128)
    }

    pub fn boolean(&mut self) -> Option<bool> {
        decode::read_bool(&mut self.0).ok()
    }

    pub fn array(&mut self) -> Option<u32> {
        decode::read_array_len(&mut self.0).ok()
    }

    pub fn map(&mut self) -> Option<u32> {
        decode::read_map_len(&mut self.0).ok()
    }

    /// A `str`, which Tarantool does not require to be UTF-8.
    pub fn text(&mut self) -> Option<&'a [u8]> {
        let length = decode::read_str_len(&mut self.0).ok()?;
        self.0.split_off(..length as usize)
    }

    /// A `str` or a `bin`.
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        if !matches!(self.marker()?, Marker::Bin8 | Marker::Bin16 | Marker::Bin32) {
            return self.text();
        }
        let length = decode::read_bin_len(&mut self.0).ok()?;
        self.0.split_off(..length as usize)
    }

    /// Splits off a value of any type and depth. Each step consumes a byte, so a claimed length costs nothing.
    pub fn value(&mut self) -> Option<Self> {
        let start = self.0;
        let mut missing = 1_u64;
        while missing > 0 {
            missing = (missing - 1).checked_add(self.skip_head()?)?;
        }
        Some(Self(&start[..start.len() - self.0.len()]))
    }

    /// Skips a scalar or the head of a container. Returns how many values that contains.
    fn skip_head(&mut self) -> Option<u64> {
        use Marker as M;
        let bytes = match self.marker()? {
            M::FixArray(_) | M::Array16 | M::Array32 => return self.array().map(u64::from),
            M::FixMap(_) | M::Map16 | M::Map32 => return self.map().map(|pairs| 2 * u64::from(pairs)),
            M::FixStr(_) | M::Str8 | M::Str16 | M::Str32 => decode::read_str_len(&mut self.0).ok()?,
            M::Bin8 | M::Bin16 | M::Bin32 => decode::read_bin_len(&mut self.0).ok()?,
            M::FixExt1 | M::FixExt2 | M::FixExt4 | M::FixExt8 | M::FixExt16 | M::Ext8 | M::Ext16 | M::Ext32 => {
                decode::read_ext_meta(&mut self.0).ok()?.size
            }
            M::FixPos(_) | M::FixNeg(_) | M::Null | M::False | M::True => 1,
            M::U8 | M::I8 => 2,
            M::U16 | M::I16 => 3,
            M::U32 | M::I32 | M::F32 => 5,
            M::U64 | M::I64 | M::F64 => 9,
            M::Reserved => return None,
        };
        self.0.split_off(..bytes as usize).map(|_| 0)
    }

    /// Reads a header or a body, and returns the values of these keys. A repeated key is an error, because a server would obey its last
    /// value. The protocol has no key above 127.
    pub fn fields<const N: usize>(&mut self, wanted: [u8; N]) -> Option<[Option<Self>; N]> {
        let mut found = [None; N];
        let mut seen = 0_u128;
        for _ in 0..self.map()? {
            let key = self.unsigned()?;
            let value = self.value()?;
            let bit = if key < 128 { 1 << key } else { 0 };
            if seen & bit != 0 {
                return None;
            }
            seen |= bit;
            if let Some(at) = wanted.iter().position(|wanted| u64::from(*wanted) == key) {
                found[at] = Some(value);
            }
        }
        Some(found)
    }

    /// The value that a Lua table has for a name.
    pub fn named(mut self, name: &str) -> Option<Self> {
        for _ in 0..self.map()? {
            let is_wanted = self.value()?.text() == Some(name.as_bytes());
            let value = self.value()?;
            if is_wanted {
                return Some(value);
            }
        }
        None
    }

    /// The values of a Lua table, which Tarantool sends as an array or as a map, depending on its gaps.
    pub fn values(mut self) -> impl Iterator<Item = Self> {
        let is_map = { self }.map().is_some();
        let count = if is_map { self.map() } else { self.array() };
        (0..count.unwrap_or(0)).map_while(move |_| {
            if is_map {
                self.value()?;
            }
            self.value()
        })
    }
}

/// Builds a body.
#[derive(Debug, Default)]
pub struct Packer(pub Vec<u8>);

const INFALLIBLE: &str = "a Vec takes all bytes";

impl Packer {
    pub fn body(pairs: u32) -> Self {
        Self::default().map(pairs)
    }

    pub fn map(mut self, pairs: u32) -> Self {
        encode::write_map_len(&mut self.0, pairs).expect(INFALLIBLE);
        self
    }

    pub fn array(mut self, length: u32) -> Self {
        encode::write_array_len(&mut self.0, length).expect(INFALLIBLE);
        self
    }

    pub fn number(mut self, number: u8) -> Self {
        encode::write_uint8(&mut self.0, number).expect(INFALLIBLE);
        self
    }

    pub fn boolean(mut self, value: bool) -> Self {
        encode::write_bool(&mut self.0, value).expect(INFALLIBLE);
        self
    }

    pub fn text(mut self, text: impl AsRef<[u8]>) -> Self {
        encode::write_str_len(&mut self.0, text.as_ref().len() as u32).expect(INFALLIBLE);
        self.0.extend_from_slice(text.as_ref());
        self
    }
}

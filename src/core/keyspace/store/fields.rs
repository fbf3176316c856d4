//! Reads the [`Wire`] encodings that make up snapshots and migration pieces, with an error message for damaged input.

use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{ExpireAt, Value};
use crate::protocol::wire::Wire;

/// What is wrong with the input.
pub type Fault = &'static str;

const MALFORMED: Fault = "a field that is truncated or out of range";

/// The bytes that are not read yet.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    #[inline]
    pub fn get<T: Wire<'a>>(&mut self) -> Result<T, Fault> {
        T::take(&mut self.0).ok_or(MALFORMED)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let (head, rest) = self.0.split_first_chunk().ok_or(MALFORMED)?;
        self.0 = rest;
        Ok(*head)
    }

    pub fn key(&mut self) -> Result<FullKey<'a>, Fault> {
        FullKey::take(&mut self.0)
    }

    /// Reads values until the end of the input.
    pub fn all<T: Wire<'a>>(&mut self) -> Result<Vec<T>, Fault> {
        std::iter::from_fn(|| (!self.0.is_empty()).then(|| self.get())).collect()
    }

    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    /// Checks that everything was read.
    pub const fn end(&self) -> Result<(), Fault> {
        if self.0.is_empty() { Ok(()) } else { Err("bytes after the last field") }
    }
}

pub fn put_numbers(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|number| number.put(out));
}

/// A key's metadata, which precedes its value: `u8 form | u64 version | u64 expiry or 0 | key | u64 size`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHead<'a> {
    /// The form of the value's stream.
    pub form: u8,
    pub version: u64,
    pub expire_at: Option<ExpireAt>,
    pub key: FullKey<'a>,
    /// The size of the value's stream.
    pub size: u64,
}

impl<'a> KeyHead<'a> {
    pub fn new(key: FullKey<'a>, version: u64, expire_at: Option<ExpireAt>, value: &Value) -> Self {
        Self { form: value.stream_form(), version, expire_at, key, size: value.stream_size() }
    }

    #[inline]
    pub fn put(&self, out: &mut Vec<u8>) {
        out.push(self.form);
        put_numbers(out, &[self.version, self.expire_at.map_or(0, ExpireAt::get)]);
        self.key.put(out);
        self.size.put(out);
    }

    #[inline]
    pub fn read(fields: &mut Fields<'a>) -> Result<Self, Fault> {
        let (form, version, expire_at) = (fields.get()?, fields.get()?, ExpireAt::new(fields.get()?));
        Ok(Self { form, version, expire_at, key: fields.key()?, size: fields.get()? })
    }
}

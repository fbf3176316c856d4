//! The payload format that DUMP and RESTORE exchange with Redis and Valkey: one RDB object, followed by a footer with a version and a
//! checksum. This module only converts between bytes and values, and does no I/O.
//!
//! The encoder writes only the plain formats (strings, lists, sets, hashes, sorted sets with binary scores), which every server since Redis
//! 4.0 reads. The exceptions are hashes with field expiries, which use Valkey's format, and streams, which use that of Redis 7.0.
//! The decoder reads everything that Redis 2.2 to 8.8 and Valkey 9.1 write for these types, including the packed formats (`listpack`,
//! `ziplist`, `zipmap`, `intset`) and LZF-compressed strings.
//!
//! Invariants: no input makes the decoder panic; memory use is bounded by the bytes received, except for compressed strings, which expand
//! to at most [`EXPANDED_BYTES_MAX`] in total; duplicate items and surplus data are errors.
//!
//! `file` reads whole RDB files, and transcodes the formats of Redis 7.4 and later. `modules` has JSON documents and Bloom filters.
//! Other module types are deliberately unsupported.
//!
//! `RESTORE` decodes its payload at apply, so all replicas reach the same result.

mod cbor;
mod contents;
mod crc64;
mod element;
mod export;
pub mod file;
mod functions;
mod input;
mod intset;
mod listpack;
pub(super) mod loadable;
mod lzf;
mod modules;
mod output;
mod read;
mod stream;
mod write;
mod ziplist;
mod zipmap;

#[cfg(test)]
mod samples;
#[cfg(test)]
pub(super) mod tests;

pub use contents::ValueContents;
use crc64::crc64;
pub use export::{DumpedValue, RdbFrame};
pub use functions::{decode_libraries, dump_libraries};
pub use read::decode;
pub use write::{dump, dump_string, dump_without_field_expiries};

/// The newest Redis format version that is decoded directly. Valkey never used the later ones.
const VERSION_OF_REDIS_7_2: u16 = 11;
/// The version of Valkey 9.0. This and all later ones are Valkey's, and those between the two are Redis's.
const VERSION_OF_VALKEY_9: u16 = 80;
/// The version written for streams.
const VERSION_OF_REDIS_7_0: u16 = 10;
/// The version written for all other formats. The lower it is, the more servers can read the payload.
const VERSION_OF_REDIS_4_0: u16 = 8;
const VERSION_BYTES: usize = 2;
const CHECKSUM_BYTES: usize = 8;
/// Marks the absence of an expiry.
const NO_EXPIRY: i64 = -1;
/// Special values of a text score's length byte: negative infinity, positive infinity and NaN.
const SCORE_LOWEST: u8 = 255;
const SCORE_HIGHEST: u8 = 254;
const SCORE_NONE: u8 = 253;

/// The limit on the total decompressed size of one value's strings. LZF can expand its input nearly a hundredfold.
pub const EXPANDED_BYTES_MAX: usize = 256 * 1024 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RdbError {
    /// The version is unknown, or the checksum does not match.
    #[error("the footer is of an unknown version or does not match the payload")]
    Footer,
    /// The object has an unknown type, or is truncated or inconsistent.
    #[error("no value: {0}")]
    Malformed(&'static str),
    /// A string exceeds the value size limit, or the total exceeds the decompression limit.
    #[error("a value that is too large")]
    TooLarge,
    #[error("a Bloom filter that exceeds the limit of 64 MiB")]
    FilterTooLarge,
}

/// The type bytes of RDB objects.
mod form {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    pub const SORTED_SET_TEXT: u8 = 3;
    pub const HASH: u8 = 4;
    pub const SORTED_SET: u8 = 5;
    pub const MODULE: u8 = 7;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const SORTED_SET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const LIST_QUICKLIST: u8 = 14;
    pub const STREAM: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const SORTED_SET_LISTPACK: u8 = 17;
    pub const LIST_QUICKLIST_2: u8 = 18;
    pub const STREAM_2: u8 = 19;
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM_3: u8 = 21;
    pub const HASH_WITH_EXPIRIES: u8 = 22;
    pub const HASH_OF_REDIS_7_4: u8 = 24;
}

/// The leading bits of an encoded length, which select its format.
mod length {
    pub const SHORT_BITS: u32 = 6;
    pub const BITS_32: u8 = 0x80;
    pub const BITS_64: u8 = 0x81;
    pub const ENCODED_I8: u8 = 0xc0;
    pub const ENCODED_I16: u8 = 0xc1;
    pub const ENCODED_I32: u8 = 0xc2;
    pub const ENCODED_LZF: u8 = 0xc3;
}

/// Appends the footer to an object.
pub fn seal(object: &mut Vec<u8>, version: u16) {
    object.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64(object);
    object.extend_from_slice(&checksum.to_le_bytes());
}

/// Verifies the footer's checksum and version, and returns the object before it.
pub fn unseal(payload: &[u8]) -> Result<&[u8], RdbError> {
    match version_of(payload) {
        Some(..=VERSION_OF_REDIS_7_2 | VERSION_OF_VALKEY_9) => open(payload),
        _ => Err(RdbError::Footer),
    }
}

/// The version in a payload's footer.
pub(in crate::keyspace) fn version_of(payload: &[u8]) -> Option<u16> {
    let (sealed, _) = payload.split_last_chunk::<CHECKSUM_BYTES>()?;
    sealed.last_chunk().copied().map(u16::from_le_bytes)
}

/// Verifies the checksum and returns the object, regardless of its version.
fn open(payload: &[u8]) -> Result<&[u8], RdbError> {
    let (sealed, checksum) = payload.split_last_chunk::<CHECKSUM_BYTES>().ok_or(RdbError::Footer)?;
    let (object, _) = sealed.split_last_chunk::<VERSION_BYTES>().ok_or(RdbError::Footer)?;
    if crc64(sealed) == u64::from_le_bytes(*checksum) { Ok(object) } else { Err(RdbError::Footer) }
}

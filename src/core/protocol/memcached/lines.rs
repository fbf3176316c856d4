//! The error lines of the memcached protocol, without line terminators.
#![allow(missing_docs, reason = "each says what it means")]

// Exactly as in memcached.

pub const ERROR: &str = "ERROR";
pub const NO_SHUTDOWN: &str = "ERROR: shutdown not enabled";
pub const TOO_MANY_CLIENTS: &str = "ERROR Too many open connections";
pub const BAD_LINE: &str = "CLIENT_ERROR bad command line format";
pub const BAD_DELETE: &str = "CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]";
pub const BAD_DATA: &str = "CLIENT_ERROR bad data chunk";
pub const BAD_EXPIRY: &str = "CLIENT_ERROR invalid exptime argument";
pub const BAD_DELTA: &str = "CLIENT_ERROR invalid numeric delta argument";
pub const NOT_A_NUMBER: &str = "CLIENT_ERROR cannot increment or decrement non-numeric value";
pub const NO_FLUSH: &str = "CLIENT_ERROR flush_all not allowed";
pub const BAD_STATS: &str = "CLIENT_ERROR bad command line";
pub const UNKNOWN_FLAG: &str = "CLIENT_ERROR invalid flag";
pub const DUPLICATE_FLAG: &str = "CLIENT_ERROR duplicate flag";
pub const BAD_FLAG: &str = "CLIENT_ERROR invalid or duplicate flag";
pub const BAD_TOKEN: &str = "CLIENT_ERROR bad token in command line format";
pub const BAD_BASE64: &str = "CLIENT_ERROR error decoding key";
pub const BAD_MODE_LENGTH: &str = "CLIENT_ERROR incorrect length for M token";
pub const BAD_SET_MODE: &str = "CLIENT_ERROR invalid mode for ms M token";
pub const BAD_ARITHMETIC_MODE: &str = "CLIENT_ERROR invalid mode for ma M token";
pub const BAD_INITIAL: &str = "CLIENT_ERROR invalid numeric initial value";
pub const BAD_META_DELTA: &str = "CLIENT_ERROR invalid numeric delta value";
pub const LONG_OPAQUE: &str = "CLIENT_ERROR opaque token too long";
pub const MANY_FLAGS: &str = "CLIENT_ERROR options flags too long";
pub const MANY_GET_FLAGS: &str = "CLIENT_ERROR options flags are too long";
pub const NO_LOGIN: &str = "CLIENT_ERROR unauthenticated";
pub const BAD_LOGIN: &str = "CLIENT_ERROR bad authentication token format";
pub const BAD_LOGIN_END: &str = "CLIENT_ERROR bad command line termination";
pub const WRONG_LOGIN: &str = "CLIENT_ERROR authentication failure";
pub const TOO_LARGE: &str = "SERVER_ERROR object too large for cache";
pub const OUT_OF_MEMORY: &str = "SERVER_ERROR out of memory storing object";

// Pontoon's own.

pub const LONG_LINE: &str = "CLIENT_ERROR line too long";
pub const OTHER_TYPE: &str = "SERVER_ERROR this key holds no string";
pub const NO_BINARY: &str = "The binary protocol is not supported: use the text protocol";

pub fn put(out: &mut Vec<u8>, line: &str) {
    out.extend_from_slice(line.as_bytes());
    out.extend_from_slice(b"\r\n");
}

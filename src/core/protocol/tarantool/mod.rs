//! Tarantool's binary protocol (IPROTO), as far as a router of calls needs it.
//!
//! A connection starts with the server's greeting. Each frame after it is three MessagePack values: a length, a header and a body. The
//! last two are maps with numeric keys. Parsing requests allocates nothing, and never recurses.

pub mod features;
pub mod frame;
pub mod info;
pub mod login;
pub mod msgpack;
pub mod request;
pub mod shutdown;
#[cfg(test)]
mod tests;

/// The types of frames.
pub mod kind {
    pub const OK: u32 = 0;
    pub const SELECT: u32 = 1;
    /// The older form of a call, whose results are wrapped in tuples.
    pub const CALL_16: u32 = 6;
    pub const AUTH: u32 = 7;
    pub const CALL: u32 = 10;
    pub const PING: u32 = 64;
    pub const ID: u32 = 73;
    pub const WATCH: u32 = 74;
    pub const UNWATCH: u32 = 75;
    pub const EVENT: u32 = 76;
    /// A message from a call that is still running.
    pub const PUSH: u32 = 128;
    /// The bit that marks an error. The lower bits are its code.
    pub const ERROR: u32 = 0x8000;
}

/// The keys of headers and bodies.
pub mod key {
    pub const KIND: u8 = 0;
    pub const SYNC: u8 = 1;
    pub const SCHEMA_VERSION: u8 = 5;
    pub const STREAM: u8 = 0x0a;
    pub const SPACE: u8 = 0x10;
    pub const ARGUMENTS: u8 = 0x21;
    pub const PROCEDURE: u8 = 0x22;
    pub const USER: u8 = 0x23;
    pub const DATA: u8 = 0x30;
    pub const ERROR_TEXT: u8 = 0x31;
    pub const VERSION: u8 = 0x54;
    pub const FEATURES: u8 = 0x55;
    pub const EVENT_KEY: u8 = 0x57;
    pub const EVENT_DATA: u8 = 0x58;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    IllegalParameters = 1,
    Unsupported = 5,
    ReadOnly = 7,
    InvalidMsgpack = 20,
    Procedure = 32,
    NoSuchProcedure = 33,
    AccessDenied = 42,
    WrongPassword = 47,
    UnknownRequest = 48,
}

impl ErrorCode {
    pub const fn kind(self) -> u32 {
        kind::ERROR | self as u32
    }
}

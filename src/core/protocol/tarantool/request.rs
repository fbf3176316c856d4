//! What a client asks of a proxy. Of a call's arguments, only the first is decoded.
//!
//! `CALL_16` is forwarded as such, for Node's driver. Servers get the client's `sync`, which need not be unique. An
//! invalid body leaves the connection open, and an invalid frame closes it.

use std::io::{Cursor, Write};

use super::features::Features;
use super::frame::Frame;
use super::msgpack::{Packer, Unpacker};
use super::{ErrorCode, key, kind};
use crate::topology::Slot;

/// `_vcollation`, `_vspace` and `_vindex`, from which connectors load the schema.
const SCHEMA_SPACES: [u64; 3] = [277, 281, 289];
const MALFORMED: Refusal = (ErrorCode::InvalidMsgpack, "Invalid MsgPack - the body is malformed, or repeats a key");
const NOT_A_CALL: Refusal = (ErrorCode::UnknownRequest, "only calls are routed: use a stored procedure");
const IN_STREAM: Refusal = (ErrorCode::Unsupported, "streams are not supported: run the transaction in a procedure");
pub const EMPTY_BODY: &[u8] = &[0x80];

pub type Refusal = (ErrorCode, &'static str);

#[derive(Debug, PartialEq, Eq)]
pub enum Request<'a> {
    Ping,
    Features(Features),
    Schema,
    /// `WATCH` and `UNWATCH`, which have no reply.
    Watch,
    Login {
        user: &'a [u8],
        scramble: &'a [u8],
    },
    /// It has no slot if its first argument is missing, or cannot be a key.
    Call {
        procedure: &'a [u8],
        slot: Option<Slot>,
    },
}

impl<'a> Request<'a> {
    pub fn parse(frame: &Frame<'a>) -> Result<Self, Refusal> {
        match frame.kind {
            kind::WATCH | kind::UNWATCH => return Ok(Self::Watch),
            kind::CALL | kind::CALL_16 | kind::PING | kind::ID | kind::AUTH | kind::SELECT => {}
            _ => return Err(NOT_A_CALL),
        }
        if frame.stream != 0 {
            return Err(IN_STREAM);
        }
        let mut body = Unpacker(if frame.body.is_empty() { EMPTY_BODY } else { frame.body });
        let fields = body.fields([key::PROCEDURE, key::ARGUMENTS, key::USER, key::SPACE]);
        let [procedure, arguments, user, space] = fields.filter(|_| body.0.is_empty()).ok_or(MALFORMED)?;
        let mut arguments = match arguments {
            Some(mut array) => array.array().map(|_| array).ok_or(MALFORMED)?,
            None => Unpacker(&[]),
        };
        let text = |field: Option<Unpacker<'a>>| field.and_then(|mut value| value.text()).ok_or(MALFORMED);
        match frame.kind {
            kind::CALL | kind::CALL_16 => Ok(Self::Call { procedure: text(procedure)?, slot: slot_of(arguments) }),
            kind::PING => Ok(Self::Ping),
            kind::ID => Ok(Self::Features(Features::parse(frame.body))),
            kind::AUTH => {
                let scramble = arguments.value().and_then(|_method| arguments.bytes());
                Ok(Self::Login { user: text(user)?, scramble: scramble.unwrap_or_default() })
            }
            _ => match space.and_then(|mut space| space.unsigned()) {
                Some(space) if SCHEMA_SPACES.contains(&space) => Ok(Self::Schema),
                _ => Err(NOT_A_CALL),
            },
        }
    }
}

/// An integer counts as its decimal text. Node's driver sends those from 2^31 on as floats.
fn slot_of(mut key: Unpacker<'_>) -> Option<Slot> {
    if let Some(bytes) = { key }.bytes() {
        return Some(Slot::of_key(bytes));
    }
    let mut digits = Cursor::new([0; 20]);
    let number = { key }.integer().or_else(|| key.whole_float())?;
    write!(digits, "{number}").expect("64 bits take at most 20 characters");
    Some(Slot::of_key(&digits.get_ref()[..digits.position() as usize]))
}

/// The reply to [`Request::Schema`].
pub fn no_rows() -> Vec<u8> {
    Packer::body(1).number(key::DATA).array(0).0
}

//! Splits a stream into frames, and writes their headers. Bodies stay bytes.

use bytes::BufMut;
use rmp::Marker;

use super::key;
use super::msgpack::{Packer, Unpacker};

/// Connectors rely on a length of this size.
const LENGTH_BYTES: usize = 5;
/// The groups' versions differ, and connectors reload the schema whenever it changes. So clients always get this one.
const SCHEMA_VERSION: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub kind: u32,
    /// The client's number for a request and its replies. It need not be unique.
    pub sync: u64,
    pub stream: u64,
    /// Empty if it is missing.
    pub body: &'a [u8],
}

/// Why the rest of a stream cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameError {
    Malformed,
    /// `sync` is 0 unless the header has arrived.
    TooLong {
        sync: u64,
    },
}

impl<'a> Frame<'a> {
    pub const fn new(kind: u32, sync: u64, body: &'a [u8]) -> Self {
        Self { kind, sync, stream: 0, body }
    }

    /// Takes the first frame from `input`, if it is complete.
    pub fn split(input: &mut &'a [u8], bytes_max: usize) -> Result<Option<Self>, FrameError> {
        let mut rest = Unpacker(input);
        if !input.is_empty() && !rest.is_unsigned() {
            return Err(FrameError::Malformed);
        }
        let Some(length) = rest.unsigned() else { return Ok(None) };
        if length > bytes_max as u64 {
            return Err(FrameError::TooLong { sync: Self::parse(rest).map_or(0, |frame| frame.sync) });
        }
        let Some((frame, later)) = rest.0.split_at_checked(length as usize) else { return Ok(None) };
        *input = later;
        Self::parse(Unpacker(frame)).map(Some).ok_or(FrameError::Malformed)
    }

    fn parse(mut frame: Unpacker<'a>) -> Option<Self> {
        let fields = frame.fields([key::KIND, key::SYNC, key::STREAM])?;
        let [kind, sync, stream] = fields.map(|field| field.map_or(Some(0), |mut value| value.unsigned()));
        Some(Self { kind: u32::try_from(kind?).unwrap_or(u32::MAX), sync: sync?, stream: stream?, body: frame.0 })
    }

    /// The length and the header for a server.
    pub fn request_head(&self) -> [u8; 22] {
        self.head(2, &[])
    }

    /// The same for a client.
    pub fn reply_head(&self) -> [u8; 28] {
        self.head(3, &[key::SCHEMA_VERSION, Marker::U32.to_u8(), 0, 0, 0, SCHEMA_VERSION])
    }

    /// Numbers have fixed widths, as in Tarantool's own replies.
    fn head<const N: usize>(&self, pairs: u8, more: &[u8]) -> [u8; N] {
        let mut head = [0; N];
        let mut out = &mut head[..];
        out.put_u8(Marker::U32.to_u8());
        out.put_u32((N - LENGTH_BYTES + self.body.len()) as u32);
        out.put_slice(&[Marker::FixMap(pairs).to_u8(), key::KIND, Marker::U32.to_u8()]);
        out.put_u32(self.kind);
        out.put_slice(&[key::SYNC, Marker::U64.to_u8()]);
        out.put_u64(self.sync);
        out.copy_from_slice(more);
        head
    }

    pub fn to_request(self) -> Vec<u8> {
        [&self.request_head(), self.body].concat()
    }

    /// The message of an error reply.
    pub fn error_text(&self) -> Option<String> {
        let [text] = Unpacker(self.body).fields([key::ERROR_TEXT])?;
        Some(String::from_utf8_lossy(text?.text()?).into_owned())
    }
}

pub fn error_body(text: &str) -> Vec<u8> {
    Packer::body(1).number(key::ERROR_TEXT).text(text).0
}

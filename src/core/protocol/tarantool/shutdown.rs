//! Tarantool's graceful shutdown. A stopping server sends an event to the connections that watch `box.shutdown`, and waits a few seconds
//! for them to close.

use super::frame::Frame;
use super::msgpack::{Packer, Unpacker};
use super::{key, kind};

/// The request that starts watching. It also acknowledges an event, without which the server sends no further one.
pub fn watch_request() -> Vec<u8> {
    Frame::new(kind::WATCH, 0, &Packer::body(1).number(key::EVENT_KEY).text("box.shutdown").0).to_request()
}

/// Whether the body of such an event announces the shutdown. The first event only has the current value.
pub fn is_announced(body: &[u8]) -> bool {
    Unpacker(body).fields([key::EVENT_DATA]).and_then(|[data]| data?.boolean()) == Some(true)
}

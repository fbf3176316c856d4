//! Where encoded bytes go: into a buffer, or to a consumer in pieces.

use std::io;

pub trait Output {
    fn put(&mut self, bytes: &[u8]);
}

impl Output for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// Holds one piece at most, however large a value is. Once the consumer has failed, further bytes are dropped.
pub struct PieceOutput<'a> {
    piece: Vec<u8>,
    piece_bytes: usize,
    consume: &'a mut dyn FnMut(&[u8]) -> io::Result<()>,
    outcome: io::Result<()>,
}

impl<'a> PieceOutput<'a> {
    pub fn new(piece_bytes: usize, consume: &'a mut dyn FnMut(&[u8]) -> io::Result<()>) -> Self {
        assert!(piece_bytes > 0);
        Self { piece: Vec::with_capacity(piece_bytes), piece_bytes, consume, outcome: Ok(()) }
    }

    pub const fn has_failed(&self) -> bool {
        self.outcome.is_err()
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.flush();
        self.outcome
    }

    fn flush(&mut self) {
        if !self.piece.is_empty() && !self.has_failed() {
            self.outcome = (self.consume)(&self.piece);
        }
        self.piece.clear();
    }
}

impl Output for PieceOutput<'_> {
    fn put(&mut self, mut bytes: &[u8]) {
        while let Some((fitting, rest)) = bytes.split_at_checked(self.piece_bytes - self.piece.len()) {
            self.piece.extend_from_slice(fitting);
            self.flush();
            bytes = rest;
        }
        self.piece.extend_from_slice(bytes);
    }
}

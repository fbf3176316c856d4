//! The byte source of an RDB reader. It counts and checksums all input, and keeps a copy of the bytes that belong to a payload.

use std::io::{ErrorKind, Read};

use super::super::crc64::crc64_from;
use super::super::input::Input;
use super::super::{EXPANDED_BYTES_MAX, length};
use super::RdbFault;

/// Larger objects are skipped. Otherwise one corrupt length would load the rest of the file into memory.
pub const OBJECT_BYTES_MAX: usize = 1 << 30;
/// The maximum size of one read, regardless of the claimed length.
const STEP_BYTES: usize = 64 * 1024;

/// The unread part of an RDB.
#[derive(Debug)]
pub struct RdbBytes<R> {
    read: R,
    position: u64,
    checksum: u64,
    /// A copy of the bytes read, while a caller wants one and it is within the size limit.
    pub kept: Option<Vec<u8>>,
    /// The scratch buffer for skipped bytes.
    step: Vec<u8>,
}

impl<R: Read> RdbBytes<R> {
    pub const fn new(read: R) -> Self {
        Self { read, position: 0, checksum: 0, kept: None, step: Vec::new() }
    }

    pub const fn position(&self) -> u64 {
        self.position
    }

    /// The checksum of everything read so far.
    pub const fn checksum(&self) -> u64 {
        self.checksum
    }

    pub const fn get_ref(&self) -> &R {
        &self.read
    }

    pub fn into_inner(self) -> R {
        self.read
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), RdbFault> {
        let mut filled = 0;
        while filled < bytes.len() {
            match self.read.read(&mut bytes[filled..]) {
                Ok(0) => return Err(RdbFault::CutShort),
                Ok(count) => (filled, self.position) = (filled + count, self.position + count as u64),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(RdbFault::Io(error)),
            }
        }
        self.checksum = crc64_from(self.checksum, bytes);
        self.keep(|kept| kept.extend_from_slice(bytes));
        Ok(())
    }

    /// Changes the copy, if there is one.
    pub fn keep(&mut self, change: impl FnOnce(&mut Vec<u8>)) {
        if let Some(kept) = &mut self.kept {
            change(kept);
            if kept.len() > OBJECT_BYTES_MAX {
                self.kept = None;
            }
        }
    }

    /// Runs `read` without adding its bytes to the copy.
    pub fn aside<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, RdbFault>) -> Result<T, RdbFault> {
        let kept = self.kept.take();
        let result = read(self);
        self.kept = kept;
        result
    }

    pub fn chunk<const N: usize>(&mut self) -> Result<[u8; N], RdbFault> {
        let mut chunk = [0; N];
        self.fill(&mut chunk).map(|()| chunk)
    }

    pub fn byte(&mut self) -> Result<u8, RdbFault> {
        self.chunk().map(|[byte]| byte)
    }

    /// Skips `count` bytes.
    pub fn pass(&mut self, mut count: u64) -> Result<(), RdbFault> {
        if count > OBJECT_BYTES_MAX as u64 {
            self.kept = None;
        }
        let mut step = std::mem::take(&mut self.step);
        while count > 0 {
            let now = count.min(STEP_BYTES as u64) as usize;
            step.resize(step.len().max(now), 0);
            self.fill(&mut step[..now])?;
            count -= now as u64;
        }
        self.step = step;
        Ok(())
    }

    /// A length or a count.
    pub fn length(&mut self) -> Result<u64, RdbFault> {
        let first = self.byte()?;
        self.length_from(first)
    }

    fn length_from(&mut self, first: u8) -> Result<u64, RdbFault> {
        let more = match first {
            length::BITS_32 => 4,
            length::BITS_64 => 8,
            _ => usize::from(first >> length::SHORT_BITS == 1),
        };
        let mut bytes = [first; 9];
        self.fill(&mut bytes[1..=more])?;
        Ok(Input::new(&bytes, 0, 0).length()?)
    }

    pub fn pass_lengths(&mut self, count: u64) -> Result<(), RdbFault> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    /// Skips `count` strings without decompressing them.
    pub fn pass_strings(&mut self, count: u64) -> Result<(), RdbFault> {
        for _ in 0..count {
            let bytes = match self.byte()? {
                length::ENCODED_I8 => 1,
                length::ENCODED_I16 => 2,
                length::ENCODED_I32 => 4,
                length::ENCODED_LZF => (self.length()?, self.length()?).0,
                first => self.length_from(first)?,
            };
            self.pass(bytes)?;
        }
        Ok(())
    }

    /// Reads and decompresses a string, without adding it to the copy.
    pub fn string(&mut self) -> Result<Vec<u8>, RdbFault> {
        let written = self.aside(|source| {
            source.kept = Some(Vec::with_capacity(64));
            source.pass_strings(1)?;
            source.kept.take().ok_or(RdbFault::Malformed("a string that is too long"))
        })?;
        Ok(Input::new(&written, EXPANDED_BYTES_MAX, EXPANDED_BYTES_MAX).packed()?.into_owned())
    }
}

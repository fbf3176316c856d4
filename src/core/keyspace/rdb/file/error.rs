//! Errors that stop the reading of an RDB file, and reasons why a single key cannot be imported.

use std::{fmt, io};

use super::super::RdbError;
use super::source::OBJECT_BYTES_MAX;

#[derive(Debug, thiserror::Error)]
pub enum RdbFault {
    #[error("the RDB is cut short")]
    CutShort,
    #[error("{0}")]
    Io(io::Error),
    /// The input does not start with an RDB header.
    #[error("this is not an RDB file")]
    NoRdb,
    /// The version does not belong to the family that the header names.
    #[error("the RDB is of version {0}, which is not known here")]
    Version(u16),
    #[error("the RDB is damaged: its checksum does not match")]
    Checksum,
    /// The object's type is unknown, so its end cannot be found.
    #[error("the RDB is damaged, or has a type that is not known here (number {0})")]
    UnknownForm(u8),
    /// An old-style module value, whose end only its module can find.
    #[error("the RDB has a value of the module type {0} in a form from before Redis 4.0, which cannot be skipped")]
    OldModule(String),
    /// Content that no server writes.
    #[error("the RDB is damaged: {0}")]
    Malformed(&'static str),
}

impl From<RdbError> for RdbFault {
    fn from(error: RdbError) -> Self {
        Self::Malformed(match error {
            RdbError::Malformed(what) => what,
            RdbError::Footer | RdbError::TooLarge | RdbError::FilterTooLarge => "a string that is too long",
        })
    }
}

#[derive(Debug)]
pub struct RdbFileError {
    pub fault: RdbFault,
    /// How many bytes were read.
    pub at: u64,
    /// A prefix of the last key name that was read.
    pub last_key: Option<Vec<u8>>,
    /// Whether the value of that key was being read.
    pub inside_key: bool,
}

impl fmt::Display for RdbFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.fault)?;
        let at = self.at;
        match (&self.fault, &self.last_key) {
            (RdbFault::NoRdb | RdbFault::Version(_), _) => Ok(()),
            // The damage may be anywhere before.
            (RdbFault::Checksum, _) => write!(f, " the {at} bytes"),
            (_, None) => write!(f, ", at byte {at}, before the first key"),
            (_, Some(key)) if self.inside_key => write!(f, ", at byte {at}, in the key \"{}\"", key.escape_ascii()),
            (_, Some(key)) => write!(f, ", at byte {at}, after the key \"{}\"", key.escape_ascii()),
        }
    }
}

impl std::error::Error for RdbFileError {}

/// Why a key cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Untaken {
    /// A module type, with the name that `TYPE` reports.
    #[error("a value of the module type {0}")]
    Module(String),
    /// The array type of Redis 8.8.
    #[error("a value of the type array")]
    Array,
    /// The value exceeds the memory limit for one key.
    #[error("a value of more than {} MiB", OBJECT_BYTES_MAX >> 20)]
    TooLarge,
    /// An invalid `DUMP` payload.
    #[error(transparent)]
    NoValue(RdbError),
}

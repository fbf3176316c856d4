//! Reads a small file of the operator's, such as `shards.toml` or a key. Reads are bounded in size, whatever the kind of file.

use std::io::{ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::protocol::prose::os_reason;
use crate::topology::config::FILE_BYTES_MAX;

/// The result of one attempt to read a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileRead {
    /// Its contents. An oversized file is cut off one byte past [`FILE_BYTES_MAX`].
    Bytes(Vec<u8>),
    Missing,
    /// The file cannot be read, for this reason.
    Unreadable(String),
}

impl FileRead {
    /// The contents, or why there are none.
    pub fn bytes(&self) -> Result<&[u8], &str> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::Missing => Err("there is no such file"),
            Self::Unreadable(reason) => Err(reason),
        }
    }
}

/// Reads a regular file once. Never waits for a writer.
pub fn read_small(path: &Path) -> FileRead {
    read_bounded(path, false)
}

/// Like [`read_small`], but also reads pipes and terminals, which may block.
pub fn read_small_blocking(path: &Path) -> FileRead {
    read_bounded(path, true)
}

fn read_bounded(path: &Path, may_block: bool) -> FileRead {
    let read = || -> std::io::Result<FileRead> {
        // Without O_NONBLOCK, opening a pipe blocks until it has a writer.
        let flags = if may_block { 0 } else { libc::O_NONBLOCK };
        let file = std::fs::File::options().read(true).custom_flags(flags).open(path)?;
        let kind = file.metadata()?.file_type();
        if kind.is_dir() {
            return Ok(FileRead::Unreadable("it is a directory".to_owned()));
        }
        if !kind.is_file() && !may_block {
            return Ok(FileRead::Unreadable("it is not a regular file".to_owned()));
        }
        let mut bytes = Vec::new();
        file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Ok(FileRead::Bytes(bytes))
    };
    read().unwrap_or_else(|error| match error.kind() {
        ErrorKind::NotFound => FileRead::Missing,
        _ => FileRead::Unreadable(os_reason(&error)),
    })
}

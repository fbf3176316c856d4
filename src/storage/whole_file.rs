//! A file that appears atomically among an operator's own files.
//!
//! In a directory that Pontoon owns, use [`Disk::replace`](super::Disk::replace), which the simulation can interrupt at every step. It
//! truncates a temporary file of a fixed name, which is safe only there. Elsewhere, a temporary name must be created exclusively and removed
//! on failure, the destination may be a symbolic link or a pipe, and its owner and mode may have to be kept. A
//! [`Volume`](super::disk::Volume) models none of that.

#![allow(clippy::disallowed_methods, reason = "no node's data, so never on a simulated disk")]

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Result};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Written under a temporary name next to its destination, and renamed by [`Self::finish`]. A pipe or device is written directly.
#[derive(Debug)]
pub struct WholeFile {
    file: File,
    /// The temporary path and the destination.
    paths: Option<(PathBuf, PathBuf)>,
}

impl WholeFile {
    /// Creates the file, readable only by its owner because it holds all the data.
    pub fn create(path: &Path) -> Result<Self> {
        let place = match fs::metadata(path) {
            Ok(found) if !found.is_file() => {
                return Ok(Self { file: OpenOptions::new().write(true).open(path)?, paths: None });
            }
            // Resolve symbolic links, so that the rename does not replace the link.
            Ok(_) => fs::canonicalize(path)?,
            Err(error) if error.kind() == ErrorKind::NotFound => path.to_owned(),
            Err(error) => return Err(error),
        };
        let mut beside = place.clone().into_os_string();
        beside.push(format!(".{}.part", std::process::id()));
        Self::create_as(beside.into(), place, OpenOptions::new().create_new(true).mode(0o600))
    }

    /// Opens `temporary` for writing with these options. It must be in the same directory as `destination`.
    pub(super) fn create_as(temporary: PathBuf, destination: PathBuf, options: &mut OpenOptions) -> Result<Self> {
        Ok(Self { file: options.write(true).open(&temporary)?, paths: Some((temporary, destination)) })
    }

    pub const fn file(&self) -> &File {
        &self.file
    }

    /// Syncs the file and renames it to its destination.
    ///
    /// # Errors
    /// Any operating system error. The destination then holds the previous file or the new one, whole.
    pub fn finish(mut self) -> Result<()> {
        let Some((beside, place)) = self.paths.clone() else { return Ok(()) };
        self.file.sync_all()?;
        fs::rename(beside, &place)?;
        self.paths = None;
        File::open(super::disk::parent(&place))?.sync_all()
    }
}

impl Drop for WholeFile {
    fn drop(&mut self) {
        if let Some((beside, _)) = &self.paths {
            // If this fails, the temporary name marks the leftover as incomplete.
            let _ = fs::remove_file(beside);
        }
    }
}

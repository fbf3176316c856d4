//! A file for an operator, which is there whole or not at all.

#![allow(clippy::disallowed_methods, reason = "no node's data, so never on a simulated disk")]

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Result};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// It is written beside its place, and takes that with [`Self::finish`]. A pipe or a device is written as it is.
#[derive(Debug)]
pub struct WholeFile {
    file: File,
    /// Where it is, and where it goes.
    paths: Option<(PathBuf, PathBuf)>,
}

impl WholeFile {
    /// Only its owner may read it: it has all data.
    ///
    /// # Errors
    /// The operating system's.
    pub fn create(path: &Path) -> Result<Self> {
        let place = match fs::metadata(path) {
            Ok(found) if !found.is_file() => {
                return Ok(Self { file: OpenOptions::new().write(true).open(path)?, paths: None });
            }
            // A link stays one.
            Ok(_) => fs::canonicalize(path)?,
            Err(error) if error.kind() == ErrorKind::NotFound => path.to_owned(),
            Err(error) => return Err(error),
        };
        let mut beside = place.clone().into_os_string();
        beside.push(format!(".{}.part", std::process::id()));
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&beside)?;
        Ok(Self { file, paths: Some((beside.into(), place)) })
    }

    /// What is written to.
    pub const fn file(&self) -> &File {
        &self.file
    }

    /// Makes it durable, in its place.
    ///
    /// # Errors
    /// The operating system's. What was in its place before is still there.
    pub fn finish(mut self) -> Result<()> {
        let Some((beside, place)) = self.paths.clone() else { return Ok(()) };
        self.file.sync_all()?;
        fs::rename(beside, &place)?;
        self.paths = None;
        let folder = place.parent().filter(|folder| !folder.as_os_str().is_empty());
        File::open(folder.unwrap_or_else(|| Path::new(".")))?.sync_all()
    }
}

impl Drop for WholeFile {
    fn drop(&mut self) {
        if let Some((beside, _)) = &self.paths {
            // A rest that stays has a name which says what it is.
            let _ = fs::remove_file(beside);
        }
    }
}

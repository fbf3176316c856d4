//! An import's state directory: small JSON files that are replaced atomically, and a lock that excludes a second importer.

#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::storage::Disk;

const LOCK: &str = "import.lock";

/// A directory that this process has locked.
pub struct StateDirectory {
    pub path: PathBuf,
    _lock: File,
}

impl StateDirectory {
    /// Locks the directory, creating it if needed. It will hold the source's data, so only its owner may read it.
    pub fn open(path: &Path) -> Result<Self> {
        let failed = || format!("{} cannot be used", path.display());
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path).with_context(failed)?;
        let is_ours = path.join(LOCK).exists() || Disk::system().list_dir(path)?.unwrap_or_default().is_empty();
        ensure!(is_ours, "{} has other files: --state needs a directory of its own", path.display());
        let lock = File::create(path.join(LOCK)).with_context(failed)?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => {
                bail!(
                    "another import is running with {}: stop it (Ctrl-C), and this one resumes where it stopped",
                    path.display()
                )
            }
            Err(TryLockError::Error(error)) => Err(error).with_context(failed),
        }
    }

    /// Removes the files whose names start with one of these prefixes.
    pub fn remove(&self, beginnings: &[&str]) -> Result<()> {
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if beginnings.iter().any(|beginning| entry.file_name().to_string_lossy().starts_with(beginning)) {
                fs::remove_file(entry.path())
                    .with_context(|| format!("{} cannot be removed", entry.path().display()))?;
            }
        }
        Ok(())
    }

    /// Reads a file, or returns `None` if it does not exist.
    pub fn load<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let path = self.path.join(name);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", path.display())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("{} cannot be read", path.display())),
        }
    }

    /// Replaces a file atomically. It is durable when this returns.
    pub fn save(&self, name: &str, value: &impl Serialize) -> Result<()> {
        let path = self.path.join(name);
        let write = || anyhow::Ok(Disk::system().replace(&path, &serde_json::to_vec(value)?)?);
        write().with_context(|| format!("{} cannot be written", path.display()))
    }
}

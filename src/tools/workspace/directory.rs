//! The directory of one workspace. Its process holds a lock on it, so that a later command can remove what a killed one has left.

#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::WorkError;
use crate::net::Entropy;

const PREFIX: &str = "pontoon-work-";

pub struct WorkDirectory {
    path: PathBuf,
    /// The locked directory, while it exists.
    handle: Mutex<Option<File>>,
}

/// An unused name.
pub(super) fn new_path(parent: &Path) -> PathBuf {
    parent.join(format!("{PREFIX}{:016x}", Entropy::system().next()))
}

impl WorkDirectory {
    pub(super) fn below(parent: &Path) -> Self {
        Self { path: new_path(parent), handle: Mutex::default() }
    }

    /// Creates it on the first call. Only its owner may read it.
    pub fn open(&self) -> Result<&Path, WorkError> {
        let mut handle = self.handle.lock().expect("no panic");
        if handle.is_none() {
            self.path.parent().into_iter().for_each(remove_abandoned);
            let created = DirBuilder::new().mode(0o700).create(&self.path).and_then(|()| File::open(&self.path));
            let created = created.map_err(|error| WorkError::io("create the directory", &self.path, error))?;
            // Where directories cannot be locked, none counts as abandoned either.
            drop(handle.insert(created).lock());
        }
        Ok(&self.path)
    }

    /// Removes it, even while another thread is writing to it. Calls `then` before that thread can create or remove it again.
    pub fn remove_and(&self, then: impl FnOnce()) {
        let mut handle = self.handle.lock().expect("no panic");
        if let Some(_locked) = handle.take() {
            // Stores create their files by path, so they can add none after the rename.
            let old = self.path.with_extension("old");
            let path = if fs::rename(&self.path, &old).is_ok() { &old } else { &self.path };
            if let Err(error) = fs::remove_dir_all(path) {
                tracing::warn!("the working directory {} cannot be removed: {error}", path.display());
            }
        }
        then();
    }
}

/// Removes the directories of processes that have ended. An empty one may be about to be locked. Those of other users cannot be opened.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
            && fs::read_dir(&path).is_ok_and(|mut inside| inside.next().is_some())
            && let Ok(handle) = File::open(&path)
            && handle.try_lock().is_ok()
            && fs::remove_dir_all(&path).is_ok()
        {
            tracing::info!("removed the abandoned working directory {}", path.display());
        }
    }
}

//! Prints an edit instead of applying it, for a file that is managed elsewhere, such as in a Kubernetes Secret or a repository.
//!
//! The edit is not proposed to the cluster, because the next copy from that source would then be older than the accepted version. Standard
//! output gets only the file, with unmasked password hashes, so that it is usable as it is.

use std::path::Path;

use anyhow::bail;

use crate::storage::replacement::Replacement;

/// Why the edited file is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handout {
    /// `--print`.
    Asked,
    /// The file is not writable.
    ReadOnly,
}

impl Handout {
    /// Returns `None` if the file, whose current text is `known`, is to be edited in place.
    pub fn of(is_asked: bool, path: &Path, known: &str) -> Option<Self> {
        if is_asked { Some(Self::Asked) } else { Replacement::is_forbidden(path, known).then_some(Self::ReadOnly) }
    }

    /// Fails for a read-only file, so that a script does not continue as if the edit had been applied.
    pub fn end(self, path: &Path) -> anyhow::Result<()> {
        if self == Self::ReadOnly {
            bail!(
                "nothing was changed: {} cannot be written. The edited file was printed: put it where this one comes from \
                 (`--print` does the same with exit code 0)",
                path.display()
            );
        }
        Ok(())
    }
}

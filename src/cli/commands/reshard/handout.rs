//! An edit that is printed instead of made: for a file that has its source elsewhere, like a Secret of Kubernetes or a repository.
//!
//! The cluster is not told: the next copy from the source would be older than what it has accepted. Standard output gets the file and nothing
//! else, with whole hashes, since it is to be used.

use std::path::Path;

use anyhow::bail;

use crate::cluster_view::replacement::Replacement;

/// Why the edited file is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handout {
    /// `--print`.
    Asked,
    /// It cannot be written.
    ReadOnly,
}

impl Handout {
    /// None: the file, which has this text, is edited in place.
    pub fn of(is_asked: bool, path: &Path, known: &str) -> Option<Self> {
        if is_asked { Some(Self::Asked) } else { Replacement::is_forbidden(path, known).then_some(Self::ReadOnly) }
    }

    /// How the command ends. A script that wanted an edit must not go on as if it were made.
    pub fn end(self, path: &Path) -> anyhow::Result<()> {
        if self == Self::ReadOnly {
            bail!(
                "nothing is changed: {} cannot be written. The edited file was printed: put it where this one comes from \
                 (`--print` does the same with exit code 0)",
                path.display()
            );
        }
        Ok(())
    }
}

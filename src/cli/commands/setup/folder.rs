//! Writes the files of `pontoon setup`: all of them, or none.

#![allow(clippy::disallowed_methods, reason = "an operator's command on the operator's own disk")]

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, bail};

use crate::cluster::reload::config_file;
use crate::protocol::prose::os_reason;

/// The files and directories that were created. Dropping it removes them.
#[derive(Default)]
pub struct NewFiles {
    /// In the order of their creation.
    created: Vec<PathBuf>,
}

impl NewFiles {
    /// Creates a directory that only its owner can enter, unless it exists.
    pub fn directory(&mut self, path: &Path) -> Result<()> {
        if !path.is_dir() {
            DirBuilder::new().mode(0o700).create(path).map_err(|error| unwritable(path, &error))?;
            self.created.push(path.to_owned());
        }
        Ok(())
    }

    /// Creates a directory with the permissions of its parent, unless it exists.
    pub fn subdirectory(&mut self, parent: &Path, name: &str) -> Result<()> {
        let path = parent.join(name);
        if !path.is_dir() {
            self.directory(&path)?;
            fs::set_permissions(&path, fs::metadata(parent)?.permissions())?;
        }
        Ok(())
    }

    /// Fails before it writes anything if one of the files exists.
    pub fn write(&mut self, files: &[(PathBuf, String)]) -> Result<()> {
        if let Some((path, _)) = files.iter().find(|(path, _)| path.symlink_metadata().is_ok()) {
            bail!(
                "nothing was written, because {} exists: choose other paths with --dir and --ca-key. To renew a \
                 certificate, use --renew",
                path.display()
            );
        }
        for (path, text) in files {
            config_file::create(path, text.trim_end()).map_err(|error| unwritable(path, &error))?;
            self.created.push(path.clone());
        }
        Ok(())
    }

    pub fn keep(mut self) {
        self.created.clear();
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        for path in self.created.iter().rev() {
            // The error that led here is the one to report.
            let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
        }
    }
}

/// Whether a file, which need not exist, is inside an existing directory.
pub fn is_inside(file: &Path, directory: &Path) -> Result<bool> {
    let parent = file.with_file_name(".").canonicalize().map_err(|error| unwritable(file, &error))?;
    Ok(parent.starts_with(directory.canonicalize()?))
}

fn unwritable(path: &Path, error: &std::io::Error) -> anyhow::Error {
    anyhow!("{} cannot be written: {}", path.display(), os_reason(error))
}

//! Atomic replacement of an operator's `shards.toml`, for the commands that edit it. It takes two steps, so that a caller that contacts
//! other processes in between already knows that the file can be written.
//!
//! Normally a new file is renamed over the old one, which is atomic for readers and crash-safe. If the file is a mount point, or would get
//! another owner, it is overwritten in place instead: space is reserved first, and the old text is restored on failure. Only a crash during
//! that write can lose both versions.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use super::WholeFile;
use super::disk::{is_mounted, keep_room};
use super::small_file::{FileRead, read_small};
use crate::protocol::prose::os_reason;
use crate::topology::ConfigError;

/// A prepared replacement. Dropping it leaves the file unchanged.
#[derive(Debug)]
pub struct Replacement {
    path: PathBuf,
    known: Vec<u8>,
    text: String,
    way: Way,
}

#[derive(Debug)]
enum Way {
    /// The new file has been written next to the old one.
    Rename(WholeFile),
    /// The old file is open, and space is reserved in it.
    WriteOver(Reserved),
}

/// A file with space reserved past its end. Dropping it releases that space.
#[derive(Debug)]
struct Reserved(File);

impl Replacement {
    /// Checks that the file still contains `known`, and prepares to replace it with `text`. A symlink is preserved.
    ///
    /// # Errors
    /// An I/O error, or a concurrent edit. The file is unchanged.
    pub fn prepare(path: &Path, known: &(impl AsRef<[u8]> + ?Sized), text: &str) -> Result<Self, ConfigError> {
        let known = known.as_ref().to_vec();
        unchanged(path, &known)?;
        let way = path.canonicalize().and_then(|place| Way::find(&place, &known, text));
        let way = way.map_err(|error| unwritable(path, &error))?;
        Ok(Self { path: path.to_owned(), known, text: text.to_owned(), way })
    }

    /// Whether permissions or a read-only file system prevent replacing the file, whose text is `known`.
    pub fn is_forbidden(path: &Path, known: &str) -> bool {
        let forbids =
            |error: io::Error| matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem);
        path.is_file()
            && File::options().write(true).open(path).is_err_and(forbids)
            && Self::prepare(path, known, known).is_err()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the text. The change is durable on return.
    pub fn finish(self) -> Result<(), ConfigError> {
        unchanged(&self.path, &self.known)?;
        let done = match self.way {
            Way::Rename(fresh) => fresh.finish(),
            Way::WriteOver(file) => write_over(&file.0, &self.known, &self.text),
        };
        done.map_err(|error| unwritable(&self.path, &error))
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        drop(self.0.metadata().and_then(|now| self.0.set_len(now.len())));
    }
}

impl Way {
    fn find(place: &Path, known: &[u8], text: &str) -> io::Result<Self> {
        let now = std::fs::metadata(place)?;
        if !is_mounted(place)? {
            match write_beside(place, &now, text) {
                Ok(fresh) => return Ok(Self::Rename(fresh)),
                Err(error) if error.kind() == ErrorKind::StorageFull => return Err(error),
                // The directory's permissions or the file's owner may be the obstacle, so fall back to overwriting.
                Err(_) => {}
            }
        }
        let file = File::options().read(true).write(true).open(place)?;
        keep_room(&file, known.len().max(text.len()) as u64)?;
        Ok(Self::WriteOver(Reserved(file)))
    }
}

fn unchanged(path: &Path, known: &[u8]) -> Result<(), ConfigError> {
    match read_small(path) {
        FileRead::Bytes(bytes) if bytes == known => Ok(()),
        FileRead::Unreadable(reason) => Err(ConfigError::unwritable(&path.display().to_string(), &reason)),
        FileRead::Bytes(_) | FileRead::Missing => {
            Err(ConfigError::unwritable(&path.display().to_string(), "it was edited concurrently"))
        }
    }
}

fn unwritable(path: &Path, error: &io::Error) -> ConfigError {
    ConfigError::unwritable(&path.display().to_string(), &os_reason(error))
}

/// Writes a new file of the same owner and permissions, durably.
fn write_beside(place: &Path, old: &Metadata, text: &str) -> io::Result<WholeFile> {
    let name = place.file_name().unwrap_or_default().to_string_lossy();
    let temporary = place.with_file_name(format!(".{name}.{}", std::process::id()));
    let fresh = WholeFile::create_as(temporary, place.to_owned(), File::options().create_new(true).mode(0o600))?;
    let (file, own) = (fresh.file(), fresh.file().metadata()?);
    if (own.uid(), own.gid()) != (old.uid(), old.gid()) {
        fchown(file, Some(old.uid()), Some(old.gid()))?;
    }
    file.set_permissions(old.permissions())?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.sync_all()?;
    Ok(fresh)
}

/// Overwrites the file in place, and restores the old text on failure.
fn write_over(file: &File, old: &[u8], text: &str) -> io::Result<()> {
    let put = |text: &[u8]| {
        file.write_all_at(text, 0)?;
        file.set_len(text.len() as u64)?;
        file.sync_all()
    };
    put(text.as_bytes()).inspect_err(|_| drop(put(old)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn replace(path: &Path, known: &str, text: &str) -> Result<(), ConfigError> {
        Replacement::prepare(path, known, text)?.finish()
    }

    #[test]
    fn a_file_is_replaced_whole_and_only_if_it_is_the_known_one() {
        let home = tempfile::tempdir().unwrap();
        let (file, link) = (home.path().join("real.toml"), home.path().join("shards.toml"));
        std::fs::write(&file, "one").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o640)).unwrap();
        replace(&link, "one", "two").unwrap();
        assert_eq!(
            (read_small(&link), read_small(&file)),
            (FileRead::Bytes(b"two".to_vec()), FileRead::Bytes(b"two".to_vec()))
        );
        assert!(link.is_symlink());
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o640);
        let error = replace(&link, "one", "three").unwrap_err().to_string();
        assert_eq!(error, format!("{}: cannot be written: it was edited concurrently", link.display()));
        // An abandoned replacement leaves nothing behind.
        drop(Replacement::prepare(&link, "two", "three").unwrap());
        let names: Vec<_> = std::fs::read_dir(home.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!((names.len(), read_small(&file)), (2, FileRead::Bytes(b"two".to_vec())));
    }

    #[test]
    fn what_cannot_be_renamed_onto_is_written_over() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("shards.toml");
        for (old, text) in [("short", "much longer"), ("much longer", "short")] {
            std::fs::write(&path, old).unwrap();
            let file = File::options().read(true).write(true).open(&path).unwrap();
            keep_room(&file, text.len() as u64).unwrap();
            assert_eq!(read_small(&path), FileRead::Bytes(old.into()), "reserving changes nothing");
            let way = Way::WriteOver(Reserved(file));
            Replacement { path: path.clone(), known: old.into(), text: text.into(), way }.finish().unwrap();
            assert_eq!(read_small(&path), FileRead::Bytes(text.into()));
        }
    }
}

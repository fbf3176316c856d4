//! The library's files, as far as the adapter has to check or remove them itself.
//!
//! ```text
//! current     the number N (8 bytes), the XXH3 of vN (16 bytes) and a zero; replaced by a rename
//! vN          the manifest, which lists all tables and blob files
//! tables/ID
//! blobs/ID
//! foreign/    what other programs have left in the store
//! ```

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use lsm_tree::file::{BLOBS_FOLDER, CURRENT_VERSION_FILE, TABLES_FOLDER};
use xxhash_rust::xxh3::xxh3_128;

use super::failed;
use crate::storage::error::StorageError;

/// The number and the checksum of the manifest.
pub fn current(dir: &Path) -> Result<(u64, u128), StorageError> {
    let path = dir.join(CURRENT_VERSION_FILE);
    let content = read(&path)?;
    let fields = content.split_first_chunk().and_then(|(number, rest)| Some((*number, *rest.first_chunk()?)));
    let (number, checksum) = fields.ok_or_else(|| StorageError::damaged(&path, 0, "the file is too short"))?;
    Ok((u64::from_le_bytes(number), u128::from_le_bytes(checksum)))
}

/// The library does not check its manifest. One flipped bit there makes it return old values, or delete files as orphans. Without `current`
/// it would start an empty tree.
pub fn check_manifest(dir: &Path) -> Result<(), StorageError> {
    let (number, checksum) = current(dir)?;
    let path = dir.join(format!("v{number}"));
    if xxh3_128(&read(&path)?) != checksum {
        return Err(StorageError::damaged(&path, 0, "its checksum is not the one in `current`"));
    }
    Ok(())
}

pub fn require(path: &Path) -> Result<(), StorageError> {
    if path.try_exists().map_err(io_failed("look for", path))? {
        return Ok(());
    }
    Err(StorageError::Missing { path: path.into(), evidence: "the store needs it".into() })
}

/// Removes the new versions of `current` that a crash kept from being renamed.
pub fn remove_temporaries(dir: &Path) -> Result<(), StorageError> {
    remove_if(dir, |path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".tmp")))
}

/// The library refuses to open a store with a file such as `Thumbs.db` among its own, and takes any name with a `v` for a manifest.
#[allow(clippy::disallowed_methods, reason = "the library's files are outside of the simulation")]
pub fn move_foreign_aside(dir: &Path) -> Result<(), StorageError> {
    for folder in ["", TABLES_FOLDER, BLOBS_FOLDER] {
        for path in list(&dir.join(folder))? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let number = if folder.is_empty() { name.strip_prefix('v') } else { Some(&*name) };
            if number.is_some_and(|number| parse_id(number).is_none() || path.is_dir()) {
                let aside = dir.join("foreign");
                let mut names = (1_u32..).map(|copy| aside.join(format!("{copy}-{name:.200}")));
                let target = names.find(|it| !it.exists()).expect("there is no end of names");
                fs::create_dir_all(&aside)
                    .and_then(|()| fs::rename(&path, &target))
                    .map_err(io_failed("move", &path))?;
                tracing::warn!("{} is not part of the store, and was moved to {}", path.display(), target.display());
            }
        }
    }
    Ok(())
}

fn parse_id(name: &str) -> Option<u64> {
    name.parse().ok().filter(|id: &u64| id.to_string() == name)
}

/// Removes tables and blob files, after calling `close` for each. `needed` names them by their folder and ID.
pub fn remove_all_but(
    dir: &Path,
    needed: &HashSet<(&str, u64)>,
    close: impl Fn((&'static str, u64)),
) -> Result<(), StorageError> {
    [TABLES_FOLDER, BLOBS_FOLDER].into_iter().try_for_each(|folder| {
        let file = |path: &Path| Some((folder, parse_id(path.file_name()?.to_str()?)?));
        remove_if(&dir.join(folder), |path| file(path).filter(|file| !needed.contains(file)).map(&close).is_some())
    })
}

fn list(dir: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let list = || fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<PathBuf>>>();
    list().map_err(io_failed("list the directory", dir))
}

fn remove_if(dir: &Path, is_unneeded: impl Fn(&Path) -> bool) -> Result<(), StorageError> {
    let paths = list(dir)?;
    let mut unneeded = paths.iter().filter(|path| is_unneeded(path));
    unneeded.try_for_each(|path| fs::remove_file(path).map_err(io_failed("remove the file", path)))
}

fn read(path: &Path) -> Result<Vec<u8>, StorageError> {
    require(path)?;
    fs::read(path).map_err(io_failed("read the file", path))
}

fn io_failed<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> StorageError + 'a {
    move |error| failed(action, path)(error.into())
}

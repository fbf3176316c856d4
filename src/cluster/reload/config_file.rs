//! Reads an operator's `shards.toml`. Reads are bounded in size for any kind of file, and reads of a watched file never hang.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use tempfile::NamedTempFile;

use super::watcher::REST;
use crate::protocol::access::check_names;
use crate::storage::small_file::{FileRead, read_small, read_small_blocking};
use crate::topology::config::text_of;
use crate::topology::{ConfigError, ShardsConfig, ShardsFile};

/// Whether the file was modified so recently that it may still be incomplete.
pub fn is_fresh(path: &Path) -> bool {
    let written = std::fs::metadata(path).and_then(|file| file.modified());
    // A modification time in the future proves nothing, so it counts as recent.
    written.is_ok_and(|time| time.elapsed().unwrap_or_default() < REST)
}

/// Reads and validates the file of a cluster. Fails if the file describes Redis shards.
pub fn load(path: &Path) -> Result<ShardsConfig, ConfigError> {
    judge(path, read_small(path), ShardsFile::parse)?.cluster(&path.display().to_string())
}

/// Reads and validates a proposed edit of either kind of file. It may come from a pipe, in which case this blocks.
pub fn load_edit(path: &Path) -> Result<ShardsFile, ConfigError> {
    let name = path.display().to_string();
    let file = ShardsFile::parse(&read_whole(path)?, &name)?;
    check_edit(&file, &name)?;
    Ok(file)
}

/// Like `load_edit`, but requires a cluster's file.
pub fn load_cluster_edit(path: &Path) -> Result<ShardsConfig, ConfigError> {
    load_edit(path)?.cluster(&path.display().to_string())
}

/// The checks that an edit must pass in addition to being a valid file.
///
/// # Errors
/// No further edit could follow this one, or a user's ACL rules name something that does not exist.
pub fn check_edit(file: &ShardsFile, name: &str) -> Result<(), ConfigError> {
    file.check_room(name)?;
    check_names(file, name)
}

/// Reads the text of a file or a pipe. Blocks on a pipe.
pub fn read_whole(path: &Path) -> Result<String, ConfigError> {
    judge(path, read_small_blocking(path), |text, _| Ok(text.to_owned()))
}

/// Whether a file is world-readable, or `None` if its metadata is unavailable.
pub fn all_may_read(path: &Path) -> Option<bool> {
    std::fs::metadata(path).ok().map(|file| file.permissions().mode() & 0o004 != 0)
}

/// Restricts a file to its owner and group. Returns whether others had any permissions.
pub fn hide(path: &Path) -> std::io::Result<bool> {
    let mode = std::fs::metadata(path)?.permissions().mode();
    if mode & 0o007 != 0 {
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode & !0o007))?;
    }
    Ok(mode & 0o007 != 0)
}

/// Warns if a file with password hashes is world-readable.
pub fn warn_if_exposed(file: &ShardsFile, path: &Path) {
    if file.users().has_password() && all_may_read(path) == Some(true) {
        tracing::warn!("{0} contains password hashes and is world-readable: chmod o= {0}", path.display());
    }
}

/// Reads the parts of either kind of file that this release understands, and logs unknown keys. A file written for a later release still
/// provides the cluster's addresses.
pub fn load_known(path: &Path) -> Result<ShardsFile, ConfigError> {
    let file = judge(path, read_small(path), ShardsFile::parse_known)?;
    // No catalog will validate this file.
    if matches!(file, ShardsFile::Groups(_)) {
        check_names(&file, &path.display().to_string())?;
    }
    if let ShardsFile::Cluster(ShardsConfig { beyond: Some(error), .. }) = &file {
        tracing::warn!("this release cannot fully parse the file, so only its addresses are used: {error}");
    }
    Ok(file)
}

/// Like `load_known`, but requires a cluster's file.
pub fn load_cluster(path: &Path) -> Result<ShardsConfig, ConfigError> {
    load_known(path)?.cluster(&path.display().to_string())
}

fn judge<T>(path: &Path, found: FileRead, parse: fn(&str, &str) -> Result<T, ConfigError>) -> Result<T, ConfigError> {
    let file = path.display().to_string();
    let bytes = found.bytes().map_err(|reason| ConfigError::unreadable(&file, reason))?;
    parse(text_of(bytes, &file)?, &file)
}

/// Creates a new file that only its owner can access; never overwrites. In a setgid directory that is closed to others, like the package's,
/// the group may read it too, because root creates the file there and Pontoon's user reads it.
#[allow(clippy::disallowed_methods, reason = "configuration files are outside the simulation")]
pub fn create(path: &Path, line: &str) -> std::io::Result<()> {
    write_beside(path, line)?.persist_noclobber(path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

/// Like [`create`], but atomically replaces an existing file.
pub fn replace(path: &Path, line: &str) -> std::io::Result<()> {
    write_beside(path, line)?.persist(path)?;
    Ok(())
}

/// The file appears only once it is complete, because other processes may be waiting for it.
fn write_beside(path: &Path, line: &str) -> std::io::Result<NamedTempFile> {
    let directory = path.with_file_name(".");
    let is_of_group = std::fs::metadata(&directory)?.mode() & 0o2007 == 0o2000;
    let open = |path: &Path| File::options().write(true).create_new(true).mode(0o600).open(path);
    let mut file = tempfile::Builder::new().make_in(directory, open)?;
    if is_of_group {
        file.as_file().set_permissions(PermissionsExt::from_mode(0o640))?;
    }
    file.as_file_mut().write_all(format!("{line}\n").as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::config::FILE_BYTES_MAX;

    #[test]
    fn what_is_not_a_file_is_said_and_does_not_hang() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        std::os::unix::fs::symlink(at("loop"), at("loop")).unwrap();
        let pipe = std::ffi::CString::new(at("pipe").to_str().unwrap()).unwrap();
        // SAFETY: the path is a valid C string.
        assert_eq!(unsafe { libc::mkfifo(pipe.as_ptr(), 0o600) }, 0);
        for (path, reason) in [
            (at("missing"), "there is no such file"),
            (at("missing/shards.toml"), "there is no such file"),
            (home.path().to_owned(), "it is a directory"),
            (at("pipe"), "it is not a regular file"),
            ("/dev/zero".into(), "it is not a regular file"),
            (at("loop"), "too many levels of symbolic links"),
        ] {
            let error = load(&path).unwrap_err().to_string();
            assert_eq!(error, format!("{}: cannot be read: {reason}", path.display()));
        }
        let path = at("pipe");
        let writer = std::thread::spawn(move || std::fs::write(path, "version = 1\n"));
        let error = load_edit(&at("pipe")).unwrap_err().to_string();
        assert!(error.contains("pipe:1:1: "), "who waits for it reads it: {error}");
        writer.join().unwrap().unwrap();
        std::fs::write(at("large"), vec![b'#'; 3 << 20]).unwrap();
        assert_eq!(read_small(&at("large")), FileRead::Bytes(vec![b'#'; FILE_BYTES_MAX + 1]));
        assert!(load(&at("large")).unwrap_err().to_string().ends_with(":1:1: the file has more than 1048576 bytes"));
    }
}

//! Reading an operator's `shards.toml`: one bounded read that no kind of file can blow up, and none that is watched can hang.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use super::os_reason;
use super::watcher::REST;
use crate::protocol::access::check_names;
use crate::topology::config::{FILE_BYTES_MAX, text_of};
use crate::topology::{ConfigError, ShardsConfig, ShardsFile};

/// What one look at the file's path found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sight {
    /// Its bytes; one more than [`FILE_BYTES_MAX`] of a file that is too large.
    Bytes(Vec<u8>),
    /// No file.
    Missing,
    /// Something that cannot be read, and why.
    Unreadable(String),
}

/// Looks at the path once. Never waits for a writer and never reads more than a config may have.
pub fn look(path: &Path) -> Sight {
    read_bounded(path, Kinds::Regular).unwrap_or_else(|error| sight_of(&error))
}

/// Whether the file was written so short a time ago that somebody may still be writing it.
pub fn is_fresh(path: &Path) -> bool {
    let written = std::fs::metadata(path).and_then(|file| file.modified());
    // A time that is yet to come says nothing.
    written.is_ok_and(|time| time.elapsed().unwrap_or_default() < REST)
}

/// Reads and validates the file of a cluster.
///
/// # Errors
/// The one error of the file, or why it cannot be read, or that it is a file of Redis shards.
pub fn load(path: &Path) -> Result<ShardsConfig, ConfigError> {
    judge(path, look(path), ShardsFile::parse)?.cluster(&path.display().to_string())
}

/// Reads and validates a file of either kind that is to be an edit, from a pipe too, for which it waits.
///
/// # Errors
/// The one error of the file, or why it cannot be read.
pub fn load_edit(path: &Path) -> Result<ShardsFile, ConfigError> {
    let name = path.display().to_string();
    let file = ShardsFile::parse(&read_whole(path)?, &name)?;
    check_edit(&file, &name)?;
    Ok(file)
}

/// What is asked of an edit beyond what makes a file valid.
///
/// # Errors
/// No edit could follow it, or its users' rules name what does not exist.
pub fn check_edit(file: &ShardsFile, name: &str) -> Result<(), ConfigError> {
    file.check_room(name)?;
    check_names(file, name)
}

/// The text of a file, or of a pipe, for which it waits.
///
/// # Errors
/// Why it cannot be read.
pub fn read_whole(path: &Path) -> Result<String, ConfigError> {
    let found = read_bounded(path, Kinds::Streams).unwrap_or_else(|error| sight_of(&error));
    judge(path, found, |text, _| Ok(text.to_owned()))
}

/// Whether everybody may read a file; none if there is no telling.
pub fn all_may_read(path: &Path) -> Option<bool> {
    std::fs::metadata(path).ok().map(|file| file.permissions().mode() & 0o004 != 0)
}

/// Leaves a file to its owner and its group; returns whether others had rights to it.
///
/// # Errors
/// What the system says.
pub fn hide(path: &Path) -> std::io::Result<bool> {
    let mode = std::fs::metadata(path)?.permissions().mode();
    if mode & 0o007 != 0 {
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode & !0o007))?;
    }
    Ok(mode & 0o007 != 0)
}

/// Warns of a file with hashes of passwords that everybody may read.
pub fn warn_if_exposed(file: &ShardsFile, path: &Path) {
    if file.users().iter().any(|user| !user.rules.passwords.is_empty()) && all_may_read(path) == Some(true) {
        tracing::warn!("everybody can read {0}, which has hashes of passwords: chmod o= {0}", path.display());
    }
}

/// Reads what this release knows of a file of either kind. A file that was written for a later release still has the addresses of the
/// cluster. Unknown keys are named in the log.
///
/// # Errors
/// As [`load_edit`].
pub fn load_known(path: &Path) -> Result<ShardsFile, ConfigError> {
    let file = judge(path, look(path), ShardsFile::parse_known)?;
    // No catalog will judge it.
    if matches!(file, ShardsFile::Redis(_)) {
        check_names(&file, &path.display().to_string())?;
    }
    if let ShardsFile::Cluster(ShardsConfig { beyond: Some(error), .. }) = &file {
        tracing::warn!("only the addresses are used of a file that this release does not know: {error}");
    }
    Ok(file)
}

/// The same of a cluster's file.
///
/// # Errors
/// As [`load`].
pub fn load_cluster(path: &Path) -> Result<ShardsConfig, ConfigError> {
    load_known(path)?.cluster(&path.display().to_string())
}

fn judge<T>(path: &Path, found: Sight, parse: fn(&str, &str) -> Result<T, ConfigError>) -> Result<T, ConfigError> {
    let file = path.display().to_string();
    match found {
        Sight::Bytes(bytes) => parse(text_of(&bytes, &file)?, &file),
        Sight::Missing => Err(ConfigError::unreadable(&file, "there is no such file")),
        Sight::Unreadable(reason) => Err(ConfigError::unreadable(&file, &reason)),
    }
}

/// What may be read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kinds {
    /// Files that have an end now.
    Regular,
    /// Also pipes and terminals.
    Streams,
}

fn sight_of(error: &std::io::Error) -> Sight {
    match error.kind() {
        std::io::ErrorKind::NotFound => Sight::Missing,
        _ => Sight::Unreadable(os_reason(error)),
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "the operator's file is no state of ours: it is read here and nowhere else"
)]
fn read_bounded(path: &Path, kinds: Kinds) -> std::io::Result<Sight> {
    // Without O_NONBLOCK, opening a pipe waits for somebody to write to it.
    let flags = if kinds == Kinds::Streams { 0 } else { libc::O_NONBLOCK };
    let file = std::fs::File::options().read(true).custom_flags(flags).open(path)?;
    let kind = file.metadata()?.file_type();
    if kind.is_dir() {
        return Ok(Sight::Unreadable("it is a directory".to_owned()));
    }
    if !kind.is_file() && kinds == Kinds::Regular {
        return Ok(Sight::Unreadable("it is not a regular file".to_owned()));
    }
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(Sight::Bytes(bytes))
}

/// Never over another file, and for its owner alone. For its group too in a directory that is that group's own, as the package's is: root makes
/// the file there, and Pontoon's user reads it.
pub fn create(path: &Path, line: &str) -> std::io::Result<()> {
    let is_of_group = std::fs::metadata(path.with_file_name(".")).is_ok_and(|it| it.mode() & 0o2007 == 0o2000);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    if is_of_group {
        file.set_permissions(PermissionsExt::from_mode(0o640))?;
    }
    let written = file.write_all(format!("{line}\n").as_bytes()).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(std::fs::remove_file(path)))
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(look(&at("large")), Sight::Bytes(vec![b'#'; FILE_BYTES_MAX + 1]));
        assert!(load(&at("large")).unwrap_err().to_string().ends_with(":1:1: the file has more than 1048576 bytes"));
    }
}

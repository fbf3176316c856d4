//! Persists the last accepted `shards.toml` for groups of servers, for processes that start later.
//!
//! There is no consensus on such a file, and proxies are stateless, but an edit is validated against the previously applied version. So
//! that version is saved next to the operator's file, where all proxies and commands on the machine find it, or at a configured path. A
//! starting process validates against it just as the running ones do, so an edit that they refused stays refused.
//!
//! Invariants: the saved copy is complete, and was once applied. If it cannot be saved or read, a proxy warns and uses the file as it is.

use std::fs::{File, Permissions};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use super::config_file::{all_may_read, is_fresh, load_known};
use super::watcher::{REST, log_wait};
use crate::cluster::security::ServerCertificates;
use crate::net::tls::Keyring;
use crate::protocol::prose::os_reason;
use crate::storage::replacement::Replacement;
use crate::storage::small_file::{FileRead, read_small};
use crate::topology::{ConfigError, GroupsConfig, ShardsFile};

/// Appended to the name of the operator's file.
const SUFFIX: &str = ".accepted";

/// The path of the last accepted file.
#[derive(Clone, Debug)]
pub struct AcceptedFile(PathBuf);

const UNCHECKED_EXTENSION: &str = "unchecked";

impl fmt::Display for AcceptedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.display().fmt(f)
    }
}

impl AcceptedFile {
    /// The default path, next to the operator's file.
    pub fn beside(config: &Path) -> Self {
        let mut path = config.as_os_str().to_owned();
        path.push(SUFFIX);
        Self(path.into())
    }

    pub const fn at(path: PathBuf) -> Self {
        Self(path)
    }

    pub fn directory(&self) -> &Path {
        self.0.parent().unwrap_or(&self.0)
    }

    /// Loads the configuration to apply: the operator's file, or else the saved copy together with the reason for rejecting that file.
    pub fn load(&self, config: &Path) -> Result<(ShardsFile, Option<String>), ConfigError> {
        self.judge(load_known(config))
    }

    /// Waits while the operator's file may be half written: it was just modified, and lacks something that the saved copy has.
    pub async fn await_rest(&self, config: &Path) {
        let Some(last) = self.read().map(ShardsFile::Groups) else { return };
        let mut rested = None;
        while let Ok(file @ ShardsFile::Groups(_)) = load_known(config)
            && is_fresh(config)
            && rested.as_deref() != Some(file.text())
            && let Some(reduction) = file.reduction_of(&last)
        {
            log_wait(&config.display().to_string(), file.version(), &reduction);
            rested = Some(file.text().to_owned());
            tokio::time::sleep(REST).await;
        }
    }

    /// Like `load`, for a file that was already read. Falls back to the saved copy if the file is a forbidden edit, invalid or missing.
    ///
    /// # Errors
    /// The operator's file is invalid, and there is no saved copy.
    pub fn judge(&self, file: Result<ShardsFile, ConfigError>) -> Result<(ShardsFile, Option<String>), ConfigError> {
        if matches!(file, Ok(ShardsFile::Cluster(_))) {
            return file.map(|file| (file, None));
        }
        let Some(last) = self.read() else { return file.map(|file| (file, None)) };
        let reason = match &file {
            Ok(ShardsFile::Groups(edit)) => {
                edit.may_follow(&last).and_then(|_| ServerCertificates::new(Keyring::default()).load(edit)).err()
            }
            Ok(ShardsFile::Cluster(_)) => None,
            Err(error) => Some(error.to_string()),
        };
        match (file, reason) {
            (Ok(file), None) => Ok((file, None)),
            (_, reason) => Ok((ShardsFile::Groups(last), reason)),
        }
    }

    /// The saved copy, if there is one.
    pub fn read(&self) -> Option<GroupsConfig> {
        let name = self.0.display().to_string();
        let parsed = match read_small(&self.0) {
            FileRead::Missing => return None,
            FileRead::Unreadable(reason) => Err(ConfigError::unreadable(&name, &reason)),
            FileRead::Bytes(bytes) => ShardsFile::parse_bytes(&bytes, &name),
        };
        match parsed {
            Ok(ShardsFile::Groups(config)) => return Some(config),
            Ok(ShardsFile::Cluster(_)) => {
                tracing::warn!("{name} does not describe groups of servers, and has no effect")
            }
            Err(error) => tracing::warn!("cannot read the last accepted configuration: {error}"),
        }
        None
    }

    /// Saves the configuration that is applied from now on.
    pub fn keep(&self, config: &GroupsConfig, beside: &Path) {
        if let Err(reason) = self.write(config, beside) {
            tracing::warn!(
                "{} cannot be kept for the next start ({reason}): a proxy that starts then would follow an edit that is refused now. \
                 `--accepted FILE` names a writable path",
                self
            );
        }
    }

    /// Whether the saved mapping was accepted while some servers could not be sampled.
    pub fn is_unchecked(&self) -> bool {
        self.0.with_added_extension(UNCHECKED_EXTENSION).exists()
    }

    pub fn set_unchecked(&self, is_unchecked: bool) {
        let marker = self.0.with_added_extension(UNCHECKED_EXTENSION);
        // Where this fails, the copy cannot be saved either, which `keep` reports.
        let _ = if is_unchecked { std::fs::write(marker, "") } else { std::fs::remove_file(marker) };
    }

    /// Deletes the saved copy once the operator's file describes a cluster, so that a broken file cannot cause a fallback to the old
    /// servers.
    pub fn forget(&self) {
        if self.read().is_some()
            && let Err(error) = std::fs::remove_file(&self.0)
        {
            tracing::warn!("{self} is obsolete but cannot be removed: {}", os_reason(&error));
        }
    }

    fn write(&self, config: &GroupsConfig, beside: &Path) -> Result<(), String> {
        let text = &*config.text;
        let is_public = if config.users.is_empty() { all_may_read(beside) } else { Some(false) };
        // Passwords may have been added to the operator's file since, and its permissions tightened.
        if all_may_read(&self.0) == Some(true) && is_public == Some(false) {
            std::fs::set_permissions(&self.0, Permissions::from_mode(0o600)).map_err(|error| os_reason(&error))?;
        }
        let known = match read_small(&self.0) {
            FileRead::Bytes(bytes) if bytes == text.as_bytes() => return Ok(()),
            // `--accepted` may point to an unrelated file by mistake.
            FileRead::Bytes(bytes) if !bytes.is_empty() && self.read().is_none() => {
                return Err("it has unrelated content, which is left unchanged".to_owned());
            }
            FileRead::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            FileRead::Missing => {
                self.create(is_public == Some(true)).map(|()| String::new()).map_err(|error| os_reason(&error))?
            }
            FileRead::Unreadable(reason) => return Err(reason),
        };
        let replaced = Replacement::prepare(&self.0, &known, text).and_then(Replacement::finish);
        match read_small(&self.0) {
            // Another proxy may have written it first.
            FileRead::Bytes(bytes) if bytes == text.as_bytes() => Ok(()),
            _ => replaced.map_err(|error| error.to_string()),
        }
    }

    /// Creates an empty file. It will hold the passwords from the operator's file, so it must be no more readable than that file.
    fn create(&self, is_public: bool) -> io::Result<()> {
        let mode = if is_public { 0o644 } else { 0o600 };
        File::options().write(true).create(true).truncate(false).mode(mode).open(&self.0).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(version: u64, head: &str, shards: &[&str]) -> String {
        let shard = |(at, name): (usize, &&str)| {
            format!("[[shard]]\nname = \"{name}\"\nkind = \"redis\"\nservers = [\"h:{}\"]\n", at + 1)
        };
        format!("version = {version}\n{head}\n{}", shards.iter().enumerate().map(shard).collect::<String>())
    }

    #[test]
    fn what_was_refused_stays_refused_and_what_may_follow_follows() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("shards.toml");
        let accepted = AcceptedFile::beside(&path);
        let edit = |text: &str| std::fs::write(&path, text).unwrap();
        let version = || accepted.load(&path).map(|(file, reason)| (file.version(), reason.unwrap_or_default()));
        edit(&text(1, "", &["a", "b"]));
        assert_eq!(version().unwrap(), (1, String::new()), "nothing was accepted before");
        let ShardsFile::Groups(one) = accepted.load(&path).unwrap().0 else { panic!("it is one") };
        accepted.keep(&one, &path);
        for (edited, expected, why) in [
            (text(2, "", &["a", "b", "c"]), 1, "it would re-map"),
            (text(1, "", &["a", "c"]), 1, "repeat your edit on a copy of the file in use"),
            ("version = 2\n[[shard".to_owned(), 1, "not TOML"),
            (text(2, "", &["a", "b"]) + "tls = '/no/such/directory'", 1, "is not a directory"),
            (text(2, "remap = true", &["a", "b", "c"]), 2, ""),
            (text(2, "", &["a", "b"]), 2, ""),
        ] {
            edit(&edited);
            let (version, reason) = version().unwrap();
            assert!(version == expected && reason.contains(why), "{version} {reason} for {edited}");
        }
        std::fs::remove_file(&path).unwrap();
        assert!(version().unwrap().1.contains("there is no such file"));
        // Half of it, as a crash might leave: the file counts.
        std::fs::write(home.path().join("shards.toml.accepted"), "").unwrap();
        assert!(version().is_err());
        edit(&text(7, "", &["c"]));
        assert_eq!(version().unwrap().0, 7);
    }

    #[test]
    fn a_restart_with_a_raised_old_copy_keeps_the_users() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("shards.toml");
        let accepted = AcceptedFile::beside(&path);
        std::fs::write(&accepted.0, text(2, "", &["a"]) + "[[user]]\nname = 'default'\nrules = 'off'\n").unwrap();
        for (head, is_open) in [("", false), ("confirm_open = 3", true)] {
            std::fs::write(&path, text(3, head, &["a"])).unwrap();
            assert_eq!(accepted.load(&path).unwrap().0.users().is_open(), is_open);
        }
    }

    #[test]
    fn servers_of_before_do_not_stand_in_for_a_cluster() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("shards.toml");
        std::fs::write(&path, text(1, "", &["a"])).unwrap();
        let accepted = AcceptedFile::beside(&path);
        accepted.forget();
        let ShardsFile::Groups(config) = accepted.load(&path).unwrap().0 else { panic!("it is one") };
        accepted.keep(&config, &path);
        std::fs::write(&path, "version = 2\n[[node").unwrap();
        assert!(accepted.load(&path).is_ok());
        accepted.forget();
        assert!(accepted.load(&path).is_err());
    }

    #[test]
    fn passwords_are_for_those_alone_who_may_read_the_file() {
        let home = tempfile::tempdir().unwrap();
        for (mode, expected) in [(0o640, 0o600), (0o644, 0o644)] {
            let path = home.path().join(format!("{mode}.toml"));
            std::fs::write(&path, text(1, "", &["a"])).unwrap();
            std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
            let accepted = AcceptedFile::beside(&path);
            let ShardsFile::Groups(config) = accepted.load(&path).unwrap().0 else { panic!("it is one") };
            accepted.keep(&config, &path);
            assert_eq!(std::fs::metadata(&accepted.0).unwrap().permissions().mode() & 0o777, expected);
            assert_eq!(read_small(&accepted.0), FileRead::Bytes(config.text.as_bytes().to_vec()));
            // It got a password, and was hidden.
            std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
            accepted.keep(&config, &path);
            assert_eq!(std::fs::metadata(&accepted.0).unwrap().permissions().mode() & 0o777, 0o600);
        }
    }

    #[test]
    fn what_is_no_accepted_file_is_not_written_over() {
        let home = tempfile::tempdir().unwrap();
        let (path, other) = (home.path().join("shards.toml"), home.path().join("other.toml"));
        std::fs::write(&path, text(1, "", &["a"])).unwrap();
        let accepted = AcceptedFile::at(other.clone());
        let ShardsFile::Groups(config) = accepted.load(&path).unwrap().0 else { panic!("it is one") };
        let cluster = "version = 1\n[[node]]\nname = \"n\"\naddr = \"h:1\"\n[[shard]]\nname = \"s\"\nnodes = [\"n\"]\n";
        for theirs in ["notes\n", cluster] {
            std::fs::write(&other, theirs).unwrap();
            accepted.keep(&config, &path);
            accepted.forget();
            assert_eq!(std::fs::read_to_string(&other).unwrap(), theirs);
        }
    }
}

//! Loads a process's secret and certificate files at startup, and reloads them when they change.
//!
//! A thread polls their contents twice a second, so any way of replacing them works. Unlike a truncated `shards.toml`, a truncated secret
//! or key is never valid, so there is no need to detect whether the writer has finished. Invariant: missing, invalid or mismatched files
//! change nothing. The problem is logged once, and reported until it is fixed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cluster_view::watcher::QUIET;
use crate::net::Clock;
use crate::net::tls::{CERTIFICATE_FILES, Certificate, Keyring, LinkKey, read_secrets};
use crate::storage::small_file::{FileRead, read_small};
use crate::topology::config::{AccessConfig, ClientPolicy};

const POLL: Duration = Duration::from_millis(500);
/// The number of polls (one minute) after which a repeated connection warning is logged again.
const COMPLAINT_LOOKS: u64 = 120;

#[derive(Clone, Debug)]
pub struct KeyFiles {
    /// The secrets file, which need not exist yet. `None` for a proxy in front of Redis servers.
    pub secret: Option<PathBuf>,
    /// The directory of the certificate.
    pub certificate: Option<PathBuf>,
}

/// The result of one poll.
#[derive(PartialEq)]
struct Contents {
    secret: Option<FileRead>,
    certificate: Option<[FileRead; 3]>,
}

impl KeyFiles {
    /// Loads the files, and watches them for the life of the process. `access` is the policy from the process's own `shards.toml`.
    ///
    /// # Errors
    /// The certificate cannot be used, or no thread can be started.
    pub fn watch(self, access: AccessConfig, clock: Clock) -> std::io::Result<Keyring> {
        let (keyring, contents) = (Keyring::default(), self.look());
        let certificate = self.certificate.as_deref().zip(contents.certificate.as_ref());
        let certificate =
            certificate.map(|(dir, found)| certificate_of(dir, found)).transpose().map_err(std::io::Error::other)?;
        keyring.update(|credentials| (credentials.access, credentials.certificate) = (access, certificate));
        self.take_secrets(&contents, &keyring);
        if self.secret.is_some() || self.certificate.is_some() {
            let keyring = keyring.clone();
            std::thread::Builder::new()
                .name("pontoon-keys".to_owned())
                .spawn(move || self.follow(contents, &keyring, &clock))?;
        }
        Ok(keyring)
    }

    /// Parses the link keys from the contents of a secrets file.
    ///
    /// # Errors
    /// The file is missing, unreadable or invalid. The message includes its name.
    pub fn secrets(path: &Path, found: &FileRead) -> Result<Vec<LinkKey>, String> {
        read_secrets(&String::from_utf8_lossy(bytes_of(path, found)?))
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    fn look(&self) -> Contents {
        let certificate =
            self.certificate.as_ref().map(|dir| CERTIFICATE_FILES.map(|name| read_small(&dir.join(name))));
        Contents { secret: self.secret.as_deref().map(read_small), certificate }
    }

    fn follow(&self, mut known: Contents, keyring: &Keyring, clock: &Clock) {
        let mut warned = None;
        for looks in 1_u64.. {
            let warning =
                keyring.load().certificate.as_ref().and_then(|own| own.report.warning(clock.wall().get() / 1000));
            if let Some(text) = warning.as_ref().filter(|_| warning != warned) {
                tracing::warn!("the certificate {text}");
            }
            warned = warning;
            if looks.is_multiple_of(COMPLAINT_LOOKS) {
                keyring.forget_complaints();
            }
            std::thread::sleep(POLL);
            let Some(found) = self.change(&known) else { continue };
            if found.secret != known.secret {
                self.take_secrets(&found, keyring);
            }
            if found.certificate != known.certificate {
                self.take_certificate(&found, keyring);
            }
            known = found;
        }
    }

    /// The new contents, if they have changed and are stable. A certificate and its key are not written atomically.
    fn change(&self, known: &Contents) -> Option<Contents> {
        let found = Some(self.look()).filter(|found| found != known)?;
        std::thread::sleep(QUIET);
        (self.look() == found).then_some(found)
    }

    fn take_secrets(&self, contents: &Contents, keyring: &Keyring) {
        let (Some(path), Some(found)) = (&self.secret, &contents.secret) else { return };
        match Self::secrets(path, found) {
            Ok(keys) => {
                keyring.update(|credentials| (credentials.keys, credentials.secret_trouble) = (keys, None));
                tracing::info!(secrets = keyring.load().report().secrets.join(", "), "{} is used", path.display());
            }
            Err(_) if *found == FileRead::Missing && keyring.load().keys.is_empty() => {
                keyring.update(|credentials| credentials.secret_trouble = None);
            }
            Err(reason) => {
                tracing::warn!("keeping the previous secrets: {reason}");
                keyring.update(|credentials| credentials.secret_trouble = Some(reason));
            }
        }
    }

    fn take_certificate(&self, contents: &Contents, keyring: &Keyring) {
        let (Some(dir), Some(found)) = (&self.certificate, &contents.certificate) else { return };
        let needs_authority = keyring.load().access.clients == ClientPolicy::Certificate;
        let reason = match certificate_of(dir, found) {
            Ok(new) if needs_authority && !new.report.has_authority => {
                format!("{}: `clients = \"certificate\"` needs a ca.crt", dir.display())
            }
            Ok(new) => {
                let expires = new.report.expires.clone();
                keyring.update(|credentials| {
                    (credentials.certificate, credentials.certificate_trouble) = (Some(new), None)
                });
                return tracing::info!(expires, "new connections get the new certificate in {}", dir.display());
            }
            Err(reason) => reason,
        };
        tracing::warn!("keeping the previous certificate: {reason}");
        keyring.update(|credentials| credentials.certificate_trouble = Some(reason));
    }
}

fn certificate_of(dir: &Path, found: &[FileRead; 3]) -> Result<Certificate, String> {
    let [chain, key, authorities] = std::array::from_fn(|at| bytes_of(&dir.join(CERTIFICATE_FILES[at]), &found[at]));
    let (chain, key) = (chain?, key?);
    let authorities = if matches!(found, [.., FileRead::Missing]) { &[] } else { authorities? };
    Certificate::read(chain, key, authorities).map_err(|error| format!("{}: {error}", dir.display()))
}

fn bytes_of<'a>(path: &Path, found: &'a FileRead) -> Result<&'a [u8], String> {
    match found {
        FileRead::Bytes(bytes) => Ok(bytes),
        FileRead::Missing => Err(format!("{}: there is no such file", path.display())),
        FileRead::Unreadable(reason) => Err(format!("{}: {reason}", path.display())),
    }
}

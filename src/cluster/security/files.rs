//! Loads a process's secret and certificate files at startup, and reloads them when they change.
//!
//! A thread polls their contents twice a second, so any way of replacing them works. Unlike a truncated `shards.toml`, a truncated secret
//! or key is never valid, so there is no need to detect whether the writer has finished. Invariant: missing, invalid or mismatched files
//! change nothing. The problem is logged once, and reported until it is fixed. A valid certificate is also kept while its successor is
//! not valid.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cluster::reload::config_file::all_may_read;
use crate::cluster::reload::watcher::QUIET;
use crate::net::Clock;
use crate::net::tls::{CERTIFICATE_FILES, Certificate, Keyring, LinkKey, SecretFile, read_secrets};
use crate::storage::small_file::{FileRead, read_small};
use crate::storage::text_file::decode;
use crate::topology::config::{AccessConfig, ClientPolicy};

const POLL: Duration = Duration::from_millis(500);
/// The number of polls (one minute) after which a repeated connection warning is logged again.
const COMPLAINT_LOOKS: u64 = 120;

#[derive(Clone, Debug)]
pub struct KeyFiles {
    /// The secrets file, which need not exist yet. `None` for a proxy in front of Redis servers.
    pub secret: Option<SecretFile>,
    /// The directory of the certificate.
    pub certificate: Option<PathBuf>,
}

/// The result of one poll.
#[derive(PartialEq)]
struct Contents {
    secret: Option<FileRead>,
    is_secret_public: bool,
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
        let certificate = certificate.map(|(dir, found)| certificate_of(dir, found, clock.wall().get() / 1000));
        let certificate = certificate.transpose().map_err(std::io::Error::other)?;
        keyring.update(|credentials| (credentials.access, credentials.certificate) = (access, certificate));
        keyring.update(|credentials| credentials.secret_file.clone_from(&self.secret));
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
        read_secrets(&String::from_utf8_lossy(&text_of(path, found)?))
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    fn look(&self) -> Contents {
        let certificate =
            self.certificate.as_ref().map(|dir| CERTIFICATE_FILES.map(|name| read_small(&dir.join(name))));
        let path = self.secret.as_ref().map(|file| &*file.path);
        Contents {
            secret: path.map(read_small),
            is_secret_public: path.and_then(all_may_read) == Some(true),
            certificate,
        }
    }

    fn follow(&self, mut known: Contents, keyring: &Keyring, clock: &Clock) {
        let (mut warned, mut successor) = (None, None);
        let mut unfit_before: Vec<String> = Vec::new();
        let now = || clock.wall().get() / 1000;
        for looks in 1..u64::MAX {
            let warning = keyring.load().certificate.as_ref().and_then(|own| own.report.warning(now()));
            if let Some(text) = warning.as_ref().filter(|_| warning != warned) {
                tracing::warn!("the certificate {text}");
            }
            warned = warning;
            let unfit = Vec::from_iter(keyring.load().certificate.iter().flat_map(|own| own.report.unfit_lines(now())));
            for line in unfit.iter().filter(|line| !unfit_before.contains(line)) {
                tracing::warn!("{line}");
            }
            unfit_before = unfit;
            if looks.is_multiple_of(COMPLAINT_LOOKS) {
                keyring.forget_complaints();
            }
            std::thread::sleep(POLL);
            if let Some(found) = self.change(&known) {
                if found.secret != known.secret || found.is_secret_public != known.is_secret_public {
                    self.take_secrets(&found, keyring);
                }
                if found.certificate != known.certificate {
                    let files = self.certificate.as_deref().zip(found.certificate.as_ref());
                    successor = files.map(|(dir, files)| certificate_of(dir, files, now()));
                }
                known = found;
            }
            if let Some(dir) = &self.certificate {
                successor = successor.filter(|new| !take_certificate(dir, new, keyring, now()));
            }
        }
    }

    /// The new contents, if they have changed and are stable. A certificate and its key are not written atomically.
    fn change(&self, known: &Contents) -> Option<Contents> {
        let found = Some(self.look()).filter(|found| found != known)?;
        std::thread::sleep(QUIET);
        (self.look() == found).then_some(found)
    }

    fn take_secrets(&self, contents: &Contents, keyring: &Keyring) {
        let (Some(SecretFile { path, .. }), Some(found)) = (&self.secret, &contents.secret) else { return };
        keyring.update(|credentials| credentials.is_secret_public = contents.is_secret_public);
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
}

/// Switches to the certificate in the changed files, or reports why not. Returns whether it switched.
fn take_certificate(dir: &Path, new: &Result<Certificate, String>, keyring: &Keyring, now: u64) -> bool {
    let current = keyring.load();
    let needs_authority = current.access.clients == ClientPolicy::Certificate;
    let works = current.certificate.as_ref().is_some_and(|own| own.report.invalidity(now).is_none());
    let reason = match new {
        Ok(new) if needs_authority && !new.report.has_authority => {
            format!("{}: `clients = \"certificate\"` needs a ca.crt", dir.display())
        }
        Ok(new) => match new.report.invalidity(now).filter(|_| works) {
            Some(why) => format!("{}: the new certificate {why}", dir.display()),
            None => {
                keyring.update(|credentials| {
                    (credentials.certificate, credentials.certificate_trouble) = (Some(new.clone()), None)
                });
                let expires = &new.report.expires;
                tracing::info!(expires, "new connections get the new certificate in {}", dir.display());
                return true;
            }
        },
        Err(reason) => reason.clone(),
    };
    if current.certificate_trouble.as_ref() != Some(&reason) {
        tracing::warn!("keeping the previous certificate: {reason}");
        keyring.update(|credentials| credentials.certificate_trouble = Some(reason));
    }
    false
}

fn certificate_of(dir: &Path, found: &[FileRead; 3], now: u64) -> Result<Certificate, String> {
    let [chain, key, authorities] = std::array::from_fn(|at| text_of(&dir.join(CERTIFICATE_FILES[at]), &found[at]));
    let (chain, key) = (chain?, key?);
    let authorities = if matches!(found, [.., FileRead::Missing]) { Cow::default() } else { authorities? };
    Certificate::read(&chain, &key, &authorities, now).map_err(|error| format!("{}: {error}", dir.display()))
}

pub(super) fn text_of<'a>(path: &Path, found: &'a FileRead) -> Result<Cow<'a, [u8]>, String> {
    found.bytes().and_then(decode).map_err(|reason| format!("{}: {reason}", path.display()))
}

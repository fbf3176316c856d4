//! The files of a process's secrets and certificate: read at its start, and again when they change.
//!
//! A thread reads their bytes twice a second, so it does not matter how they are replaced. Unlike half of a `shards.toml`, half of a secret or
//! of a key is never valid, so nobody has to know whether the writer is done. Invariant: files that are gone, broken or no pair change
//! nothing; that is logged once, and reported until it is mended.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cluster_view::config_file::{Sight, look};
use crate::cluster_view::watcher::QUIET;
use crate::net::Clock;
use crate::net::tls::{CERTIFICATE_FILES, Certificate, Keyring, LinkKey, read_secrets};
use crate::topology::config::{AccessConfig, ClientPolicy};

/// Between two looks.
const POLL: Duration = Duration::from_millis(500);
/// Looks after which the same complaint about connections is logged again: a minute.
const COMPLAINT_LOOKS: u64 = 120;

/// Where a process has its keys.
#[derive(Clone, Debug)]
pub struct KeyFiles {
    /// The file of secrets, which may come later; none in front of Redis servers.
    pub secret: Option<PathBuf>,
    /// The directory of the certificate.
    pub certificate: Option<PathBuf>,
}

/// What one look found.
#[derive(PartialEq)]
struct Contents {
    secret: Option<Sight>,
    certificate: Option<[Sight; 3]>,
}

impl KeyFiles {
    /// Reads the files, and follows them for as long as the process runs. `access` is what its own `shards.toml` demands.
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

    /// The keys of a file of secrets that looks like this.
    ///
    /// # Errors
    /// Why there are none, with the file's name.
    pub fn secrets(path: &Path, found: &Sight) -> Result<Vec<LinkKey>, String> {
        read_secrets(&String::from_utf8_lossy(bytes_of(path, found)?))
            .map_err(|error| format!("{}: {error}", path.display()))
    }

    fn look(&self) -> Contents {
        let certificate = self.certificate.as_ref().map(|dir| CERTIFICATE_FILES.map(|name| look(&dir.join(name))));
        Contents { secret: self.secret.as_deref().map(look), certificate }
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

    /// What the files have now, if that is new and lasts: a certificate and its key are not written in the same moment.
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
            Err(_) if *found == Sight::Missing && keyring.load().keys.is_empty() => {
                keyring.update(|credentials| credentials.secret_trouble = None);
            }
            Err(reason) => {
                tracing::warn!("the secrets stay as they were: {reason}");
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
        tracing::warn!("the certificate stays as it was: {reason}");
        keyring.update(|credentials| credentials.certificate_trouble = Some(reason));
    }
}

fn certificate_of(dir: &Path, found: &[Sight; 3]) -> Result<Certificate, String> {
    let [chain, key, authorities] = std::array::from_fn(|at| bytes_of(&dir.join(CERTIFICATE_FILES[at]), &found[at]));
    let (chain, key) = (chain?, key?);
    let authorities = if matches!(found, [.., Sight::Missing]) { &[] } else { authorities? };
    Certificate::read(chain, key, authorities).map_err(|error| format!("{}: {error}", dir.display()))
}

fn bytes_of<'a>(path: &Path, found: &'a Sight) -> Result<&'a [u8], String> {
    match found {
        Sight::Bytes(bytes) => Ok(bytes),
        Sight::Missing => Err(format!("{}: there is no such file", path.display())),
        Sight::Unreadable(reason) => Err(format!("{}: {reason}", path.display())),
    }
}

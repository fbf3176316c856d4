//! The flags for a server's credentials. Like `--secret`, `--tls` takes a path, because a key itself would be visible in `ps`.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::cli::status::cluster_files::ClusterFiles;
use crate::cluster::security::KeyFiles;
use crate::net::Clock;
use crate::net::tls::{CERTIFICATE_FILES, Keyring};
use crate::topology::ShardsFile;

/// The directory beside `shards.toml` in which a proxy looks for its certificate.
pub const TLS_DIRECTORY: &str = "tls";

/// The security flags of the server commands.
#[derive(Clone, Debug, Args)]
pub struct KeyFlags {
    /// Offer TLS to clients on the same port, using tls.crt and tls.key in this directory; ca.crt verifies client certificates. The files
    /// are reloaded when they change [default for a proxy: tls/ next to the shards.toml, if it has both files]
    #[arg(long, env = "PONTOON_TLS", value_name = "DIR")]
    pub tls: Option<PathBuf>,
    /// Let other machines in without a password or the secret, unless the shards.toml demands them. Anyone who can reach this process
    /// can then read and delete all data
    #[arg(long, env = "PONTOON_OPEN")]
    pub open: bool,
}

impl KeyFlags {
    /// These flags with a proxy's default certificate.
    pub fn of_proxy(&self, files: &ClusterFiles, file: &ShardsFile) -> Self {
        let beside = files.config.with_file_name(TLS_DIRECTORY);
        let [chain, key, _] = CERTIFICATE_FILES.map(|name| beside.join(name).exists());
        let default = (chain && key && file.tarantool().is_none()).then_some(beside);
        Self { tls: self.tls.clone().or(default), ..*self }
    }

    /// Loads the secret and the certificate, and watches them for changes. `file` is the parsed `shards.toml`.
    pub fn watch(&self, files: &ClusterFiles, file: &ShardsFile) -> Result<Keyring> {
        let secret = matches!(file, ShardsFile::Cluster(_)).then_some(files.secret_file()?);
        if let Some(secret) = secret.as_ref().filter(|secret| secret.is_named && !secret.path.exists()) {
            tracing::warn!("{} does not exist; it will be used as soon as it does", secret.path.display());
        }
        let keyring = KeyFiles { secret, certificate: self.tls.clone() }.watch(file.access(), Clock::system())?;
        keyring.update(|credentials| credentials.is_open = self.open);
        Ok(keyring)
    }
}

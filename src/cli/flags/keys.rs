//! The flag for the TLS certificate. Like `--secret`, it takes a path, because a key itself would be visible in `ps`.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use crate::cli::status::cluster_files::ClusterFiles;
use crate::cluster::security::KeyFiles;
use crate::net::Clock;
use crate::net::tls::Keyring;
use crate::topology::ShardsFile;

/// The certificate flag of the server commands.
#[derive(Clone, Debug, Args)]
pub struct KeyFlags {
    /// Offer TLS to clients on the same port, using tls.crt and tls.key in this directory; ca.crt verifies client certificates. The files
    /// are reloaded when they change
    #[arg(long, env = "PONTOON_TLS", value_name = "DIR")]
    pub tls: Option<PathBuf>,
}

impl KeyFlags {
    /// Loads the secret and the certificate, and watches them for changes. `file` is the parsed `shards.toml`.
    pub fn watch(&self, files: &ClusterFiles, file: &ShardsFile) -> Result<Keyring> {
        let secret = Some(files.secret_path()?).filter(|_| matches!(file, ShardsFile::Cluster(_)));
        if let Some(path) = secret.as_ref().filter(|path| files.names_secret() && !path.exists()) {
            tracing::warn!("{} does not exist; it will be used as soon as it does", path.display());
        }
        Ok(KeyFiles { secret, certificate: self.tls.clone() }.watch(file.access(), Clock::system())?)
    }
}

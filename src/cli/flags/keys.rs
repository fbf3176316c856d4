//! The flags for the cluster secret and the TLS certificate. They take paths, because a secret itself would be visible in `ps`.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;

use crate::cluster_view::security::KeyFiles;
use crate::net::Clock;
use crate::net::tls::Keyring;
use crate::status::cluster_files::SecretFlag;
use crate::topology::ShardsFile;

/// The secret and certificate flags of the server commands.
#[derive(Clone, Debug, Args)]
pub struct KeyFlags {
    /// Offer TLS to clients on the same port, using tls.crt and tls.key in this directory; ca.crt verifies client certificates. The files
    /// are reloaded when they change
    #[arg(long, env = "PONTOON_TLS", value_name = "DIR")]
    pub tls: Option<PathBuf>,
    #[command(flatten)]
    secret: SecretFlag,
}

impl KeyFlags {
    /// Loads the files and watches them for changes. `file` is the parsed content of `config`.
    pub fn watch(&self, config: &Path, file: &ShardsFile) -> Result<Keyring> {
        let secret = Some(self.secret.path(config)?).filter(|_| matches!(file, ShardsFile::Cluster(_)));
        if let Some(path) = secret.as_ref().filter(|path| self.secret.is_set() && !path.exists()) {
            tracing::warn!("{} does not exist; it will be used as soon as it does", path.display());
        }
        Ok(KeyFiles { secret, certificate: self.tls.clone() }.watch(file.access(), Clock::system())?)
    }
}

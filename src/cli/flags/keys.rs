//! The flags that say where a command has its secret and its certificate. They name files: a secret itself would show in `ps`.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;

use crate::cluster_view::security::KeyFiles;
use crate::net::Clock;
use crate::net::tls::Keyring;
use crate::status::secret::SecretFlag;
use crate::topology::ShardsFile;

/// Of the commands that serve.
#[derive(Clone, Debug, Args)]
pub struct KeyFlags {
    /// Offer clients TLS, on the same port, with tls.crt and tls.key of this directory; its ca.crt checks clients' certificates. They are
    /// read again when they change
    #[arg(long, env = "PONTOON_TLS", value_name = "DIR")]
    pub tls: Option<PathBuf>,
    #[command(flatten)]
    secret: SecretFlag,
}

impl KeyFlags {
    /// Reads the files, and has them watched. `file` is what `config` has.
    pub fn watch(&self, config: &Path, file: &ShardsFile) -> Result<Keyring> {
        let secret = Some(self.secret.path(config)?).filter(|_| matches!(file, ShardsFile::Cluster(_)));
        if let Some(path) = secret.as_ref().filter(|path| self.secret.is_set() && !path.exists()) {
            tracing::warn!("{} is not there; it is used as soon as it is", path.display());
        }
        Ok(KeyFiles { secret, certificate: self.tls.clone() }.watch(file.access(), Clock::system())?)
    }
}

//! The files through which a command finds a cluster, its `shards.toml` and its secret, and the admin client built from them.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::Args;

use super::gather::{Gathered, gather};
use crate::cluster::client::operator::Operator;
use crate::cluster::reload::config_file;
use crate::cluster::security::KeyFiles;
use crate::net::tls::{SECRET_PREFIX, SecretFile};
use crate::storage::small_file::{FileRead, read_small};
use crate::topology::{ShardsConfig, ShardsFile};

const SECRET_FILE: &str = "shards.secret";

/// The `--config` and `--secret` flags.
#[derive(Clone, Debug, Args)]
pub struct ClusterFiles {
    /// Path to the cluster's shards.toml
    #[arg(long, global = true, env = "PONTOON_CONFIG", default_value = "shards.toml")]
    pub config: PathBuf,
    #[command(flatten)]
    pub secret: SecretFlag,
}

/// The `--secret` flag alone, for commands that find their `shards.toml` in another way.
#[derive(Clone, Debug, Default, Args)]
pub struct SecretFlag {
    /// File with the cluster secret [default: shards.secret next to the shards.toml]
    #[arg(long, global = true, env = "PONTOON_SECRET", hide_env_values = true, value_name = "FILE")]
    secret: Option<PathBuf>,
}

impl ClusterFiles {
    /// Whether the operator has named a secret file.
    pub const fn names_secret(&self) -> bool {
        self.secret.secret.is_some()
    }

    /// The path of the secret file that belongs to this `shards.toml`.
    pub fn secret_path(&self) -> Result<PathBuf> {
        let is_secret = |path: &Path| {
            let text = path.to_string_lossy();
            text.split(SECRET_PREFIX).skip(1).any(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() > 32)
        };
        match &self.secret.secret {
            Some(path) if is_secret(path) => {
                bail!("--secret and PONTOON_SECRET take the name of a file, not the secret itself")
            }
            Some(path) => Ok(path.clone()),
            None => Ok(self.config.with_file_name(SECRET_FILE)),
        }
    }

    pub fn secret_file(&self) -> Result<SecretFile> {
        Ok(SecretFile { path: self.secret_path()?, is_named: self.names_secret() })
    }

    /// Builds a client for the nodes. With a secret, it enforces the file's `[access]` policy on them. Without one, the nodes decide.
    pub fn operator(&self, name: &str) -> Result<Operator> {
        let (operator, path) = (Operator::new(name), self.secret_path()?);
        let secret_file = self.secret_file()?;
        operator.keyring.update(|credentials| credentials.secret_file = Some(secret_file));
        let found = read_small(&path);
        match KeyFiles::secrets(&path, &found) {
            Ok(keys) => {
                let access = match read_small(&self.config) {
                    FileRead::Bytes(bytes) => ShardsFile::parse_known(&String::from_utf8_lossy(&bytes), "").ok(),
                    FileRead::Missing | FileRead::Unreadable(_) => None,
                };
                let access = access.map(|file| file.access()).unwrap_or_default();
                operator.keyring.update(|credentials| (credentials.keys, credentials.access) = (keys, access));
            }
            Err(reason) if self.names_secret() => bail!(reason),
            Err(_) if found == FileRead::Missing => {}
            Err(reason) => tracing::warn!("no secret is used: {reason}"),
        }
        Ok(operator)
    }

    /// Reads both files, and asks all nodes for their reports.
    pub async fn gather(&self, name: &str) -> Result<(Operator, ShardsConfig, Gathered)> {
        let config = config_file::load_cluster(&self.config)?;
        let operator = self.operator(name)?;
        let gathered = gather(&operator, &config).await;
        Ok((operator, config, gathered))
    }
}

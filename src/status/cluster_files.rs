//! Locates the cluster secret for an operator command, and builds the client that uses it.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use clap::Args;

use crate::admin_client::operator::Operator;
use crate::cluster_view::security::KeyFiles;
use crate::net::tls::SECRET_PREFIX;
use crate::storage::small_file::{Sight, look};
use crate::topology::ShardsFile;

const SECRET_FILE: &str = "shards.secret";

/// The `--secret` flag of every command that connects to nodes.
#[derive(Clone, Debug, Args)]
pub struct SecretFlag {
    /// File with the cluster secret [default: shards.secret next to the shards.toml]
    #[arg(long, global = true, env = "PONTOON_SECRET", hide_env_values = true, value_name = "FILE")]
    secret: Option<PathBuf>,
}

impl SecretFlag {
    /// Whether the operator has named a file.
    pub const fn is_set(&self) -> bool {
        self.secret.is_some()
    }

    /// The path of the secret file that belongs to this `shards.toml`.
    pub fn path(&self, config: &Path) -> Result<PathBuf> {
        let is_secret = |path: &Path| {
            let text = path.to_string_lossy();
            text.split(SECRET_PREFIX).skip(1).any(|rest| rest.bytes().take_while(u8::is_ascii_hexdigit).count() > 32)
        };
        match &self.secret {
            Some(path) if is_secret(path) => {
                bail!("--secret and PONTOON_SECRET take the name of a file, not the secret itself")
            }
            Some(path) => Ok(path.clone()),
            None => Ok(config.with_file_name(SECRET_FILE)),
        }
    }

    /// Builds a client for the nodes. With a secret, it enforces the file's `[access]` policy on them. Without one, the nodes decide.
    pub fn operator(&self, name: &str, config: &Path) -> Result<Operator> {
        let (operator, path) = (Operator::new(name), self.path(config)?);
        let found = look(&path);
        match KeyFiles::secrets(&path, &found) {
            Ok(keys) => {
                let access = match look(config) {
                    Sight::Bytes(bytes) => ShardsFile::parse_known(&String::from_utf8_lossy(&bytes), "").ok(),
                    Sight::Missing | Sight::Unreadable(_) => None,
                };
                let access = access.map(|file| file.access()).unwrap_or_default();
                operator.keyring.update(|credentials| (credentials.keys, credentials.access) = (keys, access));
            }
            Err(reason) if self.secret.is_some() => bail!(reason),
            Err(_) if found == Sight::Missing => {}
            Err(reason) => tracing::warn!("no secret is used: {reason}"),
        }
        Ok(operator)
    }
}

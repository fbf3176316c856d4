//! `pontoon indexes ADDRESS`: the `FT.CREATE` commands of a server's search indexes, as `redis-cli` reads them.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;

use crate::cli::print;
use crate::tools::import::args::ProxyAddress;
use crate::tools::import::connection::endpoint;
use crate::tools::import::indexes::{ServerIndex, UNREPORTED};

#[derive(Clone, Debug, Args)]
pub struct IndexesArgs {
    /// A Redis server or a proxy: HOST:PORT, or a redis:// or rediss:// URL
    #[arg(value_parser = crate::tools::import::args::proxy)]
    address: ProxyAddress,
    /// User name, if not the default user
    #[arg(long, env = "PONTOON_SOURCE_USER", value_name = "NAME", requires = "password_file")]
    user: Option<String>,
    /// File with the password
    #[arg(long, env = "PONTOON_SOURCE_PASSWORD_FILE", value_name = "FILE", hide_env_values = true)]
    password_file: Option<PathBuf>,
    /// Connect with TLS: ca.crt in this directory verifies the server, and tls.crt and tls.key, if present, identify the client
    #[arg(long, env = "PONTOON_SOURCE_TLS", value_name = "DIR")]
    tls: Option<PathBuf>,
}

pub fn run(args: &IndexesArgs) -> Result<()> {
    let IndexesArgs { address, user, password_file, tls } = args;
    let server =
        endpoint(address.to_string(), user.as_deref(), password_file.as_deref(), tls.as_deref(), address.is_tls)?;
    let indexes = ServerIndex::read_all(&mut server.connect()?)
        .with_context(|| format!("cannot read the indexes of {address}"))?;
    for index in &indexes {
        print(&Vec::from_iter(index.command().iter().map(|word| quoted(word))).join(" "))?;
        if index.has_synonyms {
            tracing::warn!("index {} has synonyms, which its command does not include", quoted(&index.name));
        }
    }
    if !indexes.is_empty() {
        tracing::warn!("{UNREPORTED}");
    }
    Ok(())
}

fn quoted(word: &[u8]) -> String {
    let escape = |letter: char| {
        if letter.is_control() || "\"'\\".contains(letter) {
            letter.to_string().as_bytes().escape_ascii().to_string()
        } else {
            letter.into()
        }
    };
    let text: String = str::from_utf8(word)
        .map_or_else(|_| word.escape_ascii().to_string(), |text| text.chars().map(escape).collect());
    if text.is_empty() || text.contains([' ', '\\']) { format!("\"{text}\"") } else { text }
}

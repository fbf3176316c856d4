//! Loads the TLS files of a command that connects to a Redis, a memcached or a proxy.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};

use super::files::text_of;
use crate::net::Clock;
use crate::net::tls::{CERTIFICATE_FILES, TlsClient};
use crate::storage::small_file::{FileRead, read_small};

/// The settings for the server at `address`. All files in `directory` are optional: without a `ca.crt`, the system's CAs are trusted.
pub fn tls_client(address: &str, directory: Option<&Path>) -> Result<Arc<TlsClient>> {
    let Some(directory) = directory else { return Ok(Arc::new(TlsClient::new(address, None, None)?)) };
    let place = directory.display();
    ensure!(directory.is_dir(), "{place} is not a directory: name the one that contains ca.crt");
    let [chain, key, authorities] = CERTIFICATE_FILES.map(|name| {
        let path = directory.join(name);
        match read_small(&path) {
            FileRead::Missing => Ok(None),
            found => text_of(&path, &found).map(|text| Some(text.into_owned())).map_err(|reason| anyhow!(reason)),
        }
    });
    let [chain, key, authorities] =
        [chain?, key?, authorities?].map(|text| text.filter(|text| !text.trim_ascii().is_empty()));
    ensure!(chain.is_none() || key.is_some(), "{place} has a tls.crt, but no tls.key");
    let client = TlsClient::new(address, authorities.as_deref(), chain.as_deref().zip(key.as_deref()));
    let client = client.with_context(|| place.to_string())?;
    let now = Clock::system().wall().get() / 1000;
    if let Some(warning) = client.report.as_ref().and_then(|own| own.invalidity(now).or_else(|| own.warning(now))) {
        tracing::warn!("the client certificate in {place} {warning}");
    }
    Ok(Arc::new(client))
}

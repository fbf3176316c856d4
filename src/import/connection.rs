//! The importer's settings for the RESP client: timeouts, credentials and TLS from files, and the errors that it retries.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use rustls::ClientConfig;

use crate::net::resp_client::{Endpoint, ErrorReply, Limits};
use crate::net::tls::{CERTIFICATE_FILES, client_config};
use crate::protocol::prose::os_reason;

/// The read and write timeout, which exceeds a proxy's longest deadline.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
const LIMITS: Limits = Limits {
    connect: Duration::from_secs(5),
    silence: SILENCE_MAX,
    reply_time: Duration::MAX,
    reply_bytes: usize::MAX,
};
/// The usual locations of the system's CA bundle.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Loads a server's password and TLS files. With `is_tls` but no directory, the system's CAs are trusted.
pub fn endpoint(
    address: String,
    user: Option<&str>,
    password_file: Option<&Path>,
    tls: Option<&Path>,
    is_tls: bool,
) -> Result<Endpoint> {
    let mut login: Vec<Vec<u8>> = user.into_iter().map(Vec::from).collect();
    if let Some(path) = password_file {
        let mut password = read(path)?;
        while password.pop_if(|byte| matches!(byte, b'\r' | b'\n')).is_some() {}
        login.push(password);
    }
    let tls = (is_tls || tls.is_some()).then(|| tls_config(tls)).transpose()?;
    Ok(Endpoint { address, login, tls, limits: LIMITS })
}

/// Whether an error reply is transient, so that a retry may succeed.
pub fn is_transient(error: &str) -> bool {
    const CODES: [&str; 10] = [
        "TIMEOUT",
        "UNAVAILABLE",
        "OOM",
        "MISCONF",
        "LOADING",
        "BUSY",
        "NOMASTERLINK",
        "MASTERDOWN",
        "CLUSTERDOWN",
        "TRYAGAIN",
    ];
    CODES.contains(&error.split(' ').next().unwrap_or_default()) || error.starts_with("ERR max number of clients")
}

/// Whether this is a permanent error reply from a server.
pub fn is_refusal(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ErrorReply>().is_some_and(|said| !is_transient(&said.0))
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| anyhow!("{} cannot be read: {}", path.display(), os_reason(&error)))
}

fn tls_config(directory: Option<&Path>) -> Result<Arc<ClientConfig>> {
    let mut files = [Vec::new(), Vec::new(), Vec::new()];
    if let Some(directory) = directory {
        anyhow::ensure!(directory.is_dir(), "{} is not a directory", directory.display());
        for (bytes, path) in files.iter_mut().zip(CERTIFICATE_FILES.map(|name| directory.join(name))) {
            if path.exists() {
                *bytes = read(&path)?;
            }
        }
    }
    let [chain, key, mut authorities] = files;
    if authorities.is_empty() {
        let found = SYSTEM_AUTHORITIES.iter().map(Path::new).find(|path| path.exists());
        authorities =
            read(found.context("this system has no CA certificates for TLS: name a directory with a ca.crt")?)?;
    }
    let place =
        directory.map_or("the system's CA certificates".to_owned(), |directory| directory.display().to_string());
    client_config(&chain, &key, &authorities).context(place)
}

//! The importer's settings for the RESP client: timeouts, credentials and TLS from files, and the errors that it retries.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::cluster::security::tls_client;
use crate::net::resp_client::{Endpoint, ErrorReply, Limits};
use crate::storage::text_file::read_password;

/// The read and write timeout, which exceeds a proxy's longest deadline.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
const LIMITS: Limits = Limits {
    connect: Duration::from_secs(5),
    silence: SILENCE_MAX,
    reply_time: Duration::MAX,
    reply_bytes: usize::MAX,
};

/// Loads a server's password and TLS files. With `is_tls` but no directory, the system's CAs are trusted.
pub fn endpoint(
    address: String,
    user: Option<&str>,
    password_file: Option<&Path>,
    tls: Option<&Path>,
    is_tls: bool,
) -> Result<Endpoint> {
    let mut login: Vec<Vec<u8>> = user.into_iter().map(Vec::from).collect();
    login.extend(password_file.map(read_password).transpose().map_err(anyhow::Error::msg)?);
    let tls = (is_tls || tls.is_some()).then(|| tls_client(&address, tls)).transpose()?;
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

//! Chooses between a secured and a plaintext link when connecting to a node.
//!
//! With `links = "any"`, a link that cannot be secured falls back to plaintext, so a wrong copy of the secret causes no outage. With
//! `links = "secret"`, nothing is sent to a node before it has proven that it knows the secret.

use crate::cluster::client::operator::either;
use crate::net::tls::{LinkKey, TlsCredentials};

/// Opens a link with `open`: first with the key, then in plaintext if that fails and plaintext is allowed.
///
/// # Errors
/// The error of the secured attempt, which is more informative than the refusal of the plaintext one.
pub async fn dial<'a, T, E, F: Future<Output = Result<T, E>>>(
    credentials: &'a TlsCredentials,
    open: impl Fn(Option<&'a LinkKey>) -> F,
    without_secret: impl FnOnce(&'static str) -> E,
) -> Result<T, E> {
    match (credentials.link_key(), credentials.admits_link(None)) {
        (Some(key), true) => Box::pin(either(open(Some(key)), open(None))).await.map_err(|(secured, _)| secured),
        (None, false) => Err(without_secret("links need the cluster's secret, and this process has none")),
        (key, _) => open(key).await,
    }
}

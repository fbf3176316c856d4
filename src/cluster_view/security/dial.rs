//! Whether a link is opened with the secret or without.
//!
//! While `links = "any"`, a link that cannot be secured is plain, so a wrong copy of the secret harms nobody. With `links = "secret"` nothing
//! is said to a node before it has proven the secret.

use crate::cluster_view::operator::either;
use crate::net::tls::{LinkKey, TlsCredentials};

/// Opens a link by `open`: with the key first, and plain where that fails and plain links are allowed.
///
/// # Errors
/// Why the first way failed, which says more than that a plain link was refused too.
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

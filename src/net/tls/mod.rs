//! TLS with rustls: certificates for clients, and the cluster's secret for links.
//!
//! A **link** is a connection to a node from a proxy, another node or an operator. Plaintext and encrypted connections share a port, and
//! the first byte distinguishes them.
//!
//! `secret` and `certificate` build rustls configurations from file contents. The `keyring` publishes them to all threads of a process,
//! together with the `[access]` policy. `session` is one connection without its socket, and `stream` is one with a tokio socket.
//! `client` connects to servers that present a certificate, which `trust` verifies. `mutual` verifies clients' certificates.
//! `validity` finds when a chain begins and ends.

mod certificate;
mod client;
mod keyring;
mod mutual;
mod record_budget;
mod rewriting;
mod secret;
mod session;
mod stream;
#[cfg(test)]
mod tests;
mod trust;
mod validity;

use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::CryptoProvider;

pub use certificate::{CERTIFICATE_FILES, Certificate, CertificateError};
pub use client::{TlsClient, client_config};
pub use keyring::{Keyring, SecretFile, TlsCounts, TlsCredentials};
pub use mutual::client_verifier;
pub use secret::{Fingerprint, LinkKey, SECRET_PREFIX, SecretError, new_secret, read_secrets, secret_lines};
pub use session::{FIRST_READ_BYTES, TlsSession};
pub use stream::{Stream, TlsGreeting};

/// The first byte of a TLS connection. No RESP client or plaintext link starts with it.
pub const FIRST_BYTE: u8 = 0x16;
/// The time limit for a connecting peer's handshake.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// A record with the fatal alert `handshake_failure`, sent by a process that has no key for the handshake.
pub const REFUSAL: [u8; 7] = [21, 3, 3, 0, 2, 2, 40];
/// The reason why such a process refuses a client.
pub const NO_CERTIFICATE: &str = "this process has no certificate: start it with --tls DIR";
/// The reason why a process does not fall back to a plaintext link.
pub const NO_FALLBACK: &str = "it did not prove that it has the cluster's secret";

/// The cryptography provider.
#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange, which docs/operations/security.md says; see Cargo.toml"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

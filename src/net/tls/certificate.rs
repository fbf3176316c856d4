//! The certificate that a process presents to clients, and the certificate authorities (CAs) that verify client certificates.
//!
//! The certificate's expiry is reported but not enforced: clients decide whether to accept an expired one. Errors never quote a file,
//! because any of them may contain a private key.

use std::fmt;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::{Decode, Encode};

use crate::protocol::reports::tls::CertificateReport;
use crate::topology::config::ClientPolicy;

const CHAIN: &str = "tls.crt";
const KEY: &str = "tls.key";
const AUTHORITIES: &str = "ca.crt";
/// The files in a certificate directory, with cert-manager's names: chain, key and CA bundle. The last is optional.
pub const CERTIFICATE_FILES: [&str; 3] = [CHAIN, KEY, AUTHORITIES];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// This file has no certificates, or a broken one.
    #[error("{0} is cut off, or has no certificates in PEM form")]
    Malformed(&'static str),
    /// There is no readable private key.
    #[error("{KEY} is cut off, has a passphrase, or has no private key in PEM form")]
    NoKey,
    /// The key's type or size is not supported.
    #[error("{KEY} is not a key of RSA (2048 to 4096 bits), ECDSA (P-256, P-384) or Ed25519")]
    UnsupportedKey,
    /// The key does not match the certificate.
    #[error("{KEY} is not the key of the first certificate in {CHAIN}")]
    Mismatch,
}

/// A certificate with its key.
#[derive(Clone)]
pub struct Certificate {
    /// The summary for operators.
    pub report: CertificateReport,
    /// The configuration without client certificates.
    anonymous: Arc<ServerConfig>,
    /// The configuration for mutual TLS, if there are CAs.
    mutual: Option<Arc<ServerConfig>>,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.fmt(f)
    }
}

impl Certificate {
    /// Parses the contents of [`CERTIFICATE_FILES`]. Empty `authorities` means no CAs.
    pub fn read(chain: &[u8], key: &[u8], authorities: &[u8]) -> Result<Self, CertificateError> {
        let provider = super::provider();
        let chain = certificates(chain, CHAIN)?;
        let key = signing_key(key, &provider)?;
        // Avoid rustls's own check. It rejects X.509 version 1 certificates, which `openssl x509 -req` creates and clients accept.
        let leaf = CertificateInner::<Raw>::from_der(&chain[0]).map_err(|_| CertificateError::Malformed(CHAIN))?;
        let public = leaf.tbs_certificate().subject_public_key_info().to_der();
        if public.ok().as_deref() != key.public_key().as_deref() {
            return Err(CertificateError::Mismatch);
        }
        let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
        let config = |verifier| {
            let builder = ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
            let builder = builder.expect("ring has TLS 1.2 and 1.3");
            builder.with_client_cert_verifier(verifier).with_cert_resolver(shown.clone())
        };
        let mutual = verifier(authorities, &provider)?.map(|verifier| {
            let mut config = config(verifier);
            // A resumed session would outlive its client's certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            Arc::new(config)
        });
        let end = leaf.tbs_certificate().validity().not_after;
        let report = CertificateReport {
            expires: end.to_date_time().to_string(),
            expires_unix_seconds: end.to_unix_duration().as_secs(),
            has_authority: mutual.is_some(),
        };
        Ok(Self { report, anonymous: Arc::new(config(WebPkiClientVerifier::no_client_auth())), mutual })
    }

    /// The server configuration for a policy, or `None` if the policy cannot be enforced.
    pub(super) fn config(&self, policy: ClientPolicy) -> Option<Arc<ServerConfig>> {
        match policy {
            ClientPolicy::Any | ClientPolicy::Tls => Some(self.anonymous.clone()),
            ClientPolicy::Certificate => self.mutual.clone(),
        }
    }
}

/// The configuration of a client that trusts these CAs. It presents its own certificate unless `chain` is empty.
pub fn client_config(
    chain: &[u8],
    key: &[u8],
    authorities: &[u8],
) -> Result<Arc<rustls::ClientConfig>, CertificateError> {
    let (provider, mut roots) = (super::provider(), RootCertStore::empty());
    // A system's CA bundle may contain certificates that rustls cannot parse.
    if roots.add_parsable_certificates(certificates(authorities, AUTHORITIES)?).0 == 0 {
        return Err(CertificateError::Malformed(AUTHORITIES));
    }
    let builder = rustls::ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
    let builder = builder.expect("ring has TLS 1.2 and 1.3").with_root_certificates(roots);
    if chain.is_empty() {
        return Ok(Arc::new(builder.with_no_client_auth()));
    }
    let shown = CertifiedKey::new(certificates(chain, CHAIN)?, signing_key(key, &provider)?);
    Ok(Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(shown)))))
}

fn signing_key(pem: &[u8], provider: &CryptoProvider) -> Result<Arc<dyn rustls::sign::SigningKey>, CertificateError> {
    let key = PrivateKeyDer::from_pem_slice(without_mark(pem)).map_err(|_| CertificateError::NoKey)?;
    provider.key_provider.load_private_key(key).map_err(|_| CertificateError::UnsupportedKey)
}

fn verifier(
    pem: &[u8],
    provider: &Arc<CryptoProvider>,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, CertificateError> {
    if pem.trim_ascii().is_empty() {
        return Ok(None);
    }
    let mut roots = RootCertStore::empty();
    for authority in certificates(pem, AUTHORITIES)? {
        roots.add(authority).map_err(|_| CertificateError::Malformed(AUTHORITIES))?;
    }
    let built = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build();
    built.map(Some).map_err(|_| CertificateError::Malformed(AUTHORITIES))
}

/// Parses the certificates in a PEM file, which must have at least one.
fn certificates(pem: &[u8], file: &'static str) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(without_mark(pem)).collect();
    all.ok().filter(|all| !all.is_empty()).ok_or(CertificateError::Malformed(file))
}

/// Some editors begin a file with a byte order mark.
fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

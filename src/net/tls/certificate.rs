//! The certificate that a process shows to clients, and the authorities by which it checks theirs.
//!
//! Its dates are reported and not enforced: clients decide whether they take one that has expired. Errors quote nothing of a file, since a
//! key may stand in any of them.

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
/// The files of a directory, by the names that cert-manager writes: chain, key and authorities. The last may be missing.
pub const CERTIFICATE_FILES: [&str; 3] = [CHAIN, KEY, AUTHORITIES];

/// Why the files of a directory are not used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// This file has no certificates, or a broken one.
    #[error("{0} is cut off, or has no certificates in PEM form")]
    Malformed(&'static str),
    /// There is no key.
    #[error("{KEY} is cut off, has a passphrase, or has no private key in PEM form")]
    NoKey,
    /// The key cannot sign.
    #[error("{KEY} is not a key of RSA (2048 to 4096 bits), ECDSA (P-256, P-384) or Ed25519")]
    UnsupportedKey,
    /// They are no pair.
    #[error("{KEY} is not the key of the first certificate in {CHAIN}")]
    Mismatch,
}

/// A certificate with its key.
#[derive(Clone)]
pub struct Certificate {
    /// What operators are told of it.
    pub report: CertificateReport,
    /// Asks clients for no certificate.
    anonymous: Arc<ServerConfig>,
    /// Demands one; none without authorities.
    mutual: Option<Arc<ServerConfig>>,
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.fmt(f)
    }
}

impl Certificate {
    /// Reads the bytes of [`CERTIFICATE_FILES`]. No bytes are no authorities.
    ///
    /// # Errors
    /// [`CertificateError`].
    pub fn read(chain: &[u8], key: &[u8], authorities: &[u8]) -> Result<Self, CertificateError> {
        let provider = super::provider();
        let chain = certificates(chain, CHAIN)?;
        let key = signing_key(key, &provider)?;
        // Not by rustls's own check: that refuses certificates of version 1, which `openssl x509 -req` makes and clients take.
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

    /// How clients are met under a policy; none where it cannot be kept.
    pub(super) fn config(&self, policy: ClientPolicy) -> Option<Arc<ServerConfig>> {
        match policy {
            ClientPolicy::Any | ClientPolicy::Tls => Some(self.anonymous.clone()),
            ClientPolicy::Certificate => self.mutual.clone(),
        }
    }
}

/// How a client meets servers that these authorities vouch for. It shows a certificate of its own, unless `chain` is empty.
///
/// # Errors
/// [`CertificateError`].
pub fn client_config(
    chain: &[u8],
    key: &[u8],
    authorities: &[u8],
) -> Result<Arc<rustls::ClientConfig>, CertificateError> {
    let (provider, mut roots) = (super::provider(), RootCertStore::empty());
    // A system's list may have some that rustls does not read.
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

/// At least one.
fn certificates(pem: &[u8], file: &'static str) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(without_mark(pem)).collect();
    all.ok().filter(|all| !all.is_empty()).ok_or(CertificateError::Malformed(file))
}

/// Some editors begin a file with a byte order mark.
fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

//! Verifies a client's certificate, for mutual TLS.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::certificate::{AUTHORITIES, CertificateError, may_issue};

type Verifier = Arc<dyn ClientCertVerifier>;

/// The verifier for the contents of `ca.crt`, or `None` if it is empty.
pub fn client_verifier(trusted: Vec<CertificateDer<'static>>) -> Result<Option<Verifier>, CertificateError> {
    let Some(all) = anchored_at(&trusted)? else { return Ok(None) };
    let (issuers, leaves): (Vec<_>, Vec<_>) = trusted.into_iter().partition(may_issue);
    let verifier: Verifier = Arc::new(ClientVerifier { leaves, all, issuers: anchored_at(&issuers)? });
    Ok(Some(verifier))
}

fn anchored_at(anchors: &[CertificateDer<'static>]) -> Result<Option<Verifier>, CertificateError> {
    if anchors.is_empty() {
        return Ok(None);
    }
    let mut roots = RootCertStore::empty();
    for anchor in anchors {
        roots.add(anchor.clone()).map_err(|_| CertificateError::Malformed(AUTHORITIES))?;
    }
    let built = WebPkiClientVerifier::builder_with_provider(roots.into(), super::provider()).build();
    built.map(Some).map_err(|_| CertificateError::Malformed(AUTHORITIES))
}

#[derive(Debug)]
struct ClientVerifier {
    /// The trusted certificates that vouch only for themselves.
    leaves: Vec<CertificateDer<'static>>,
    /// Verifies one of `leaves`.
    all: Verifier,
    /// Verifies any other certificate, if there are CAs.
    issuers: Option<Verifier>,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.all.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let is_listed = self.leaves.iter().any(|known| known[..] == presented[..]);
        match if is_listed { Some(&self.all) } else { self.issuers.as_ref() } {
            Some(verifier) => verifier.verify_client_cert(presented, intermediates, now),
            None => Err(Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.all.verify_tls12_signature(message, presented, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.all.verify_tls13_signature(message, presented, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.all.supported_verify_schemes()
    }
}

//! Verifies a server's certificate.
//!
//! rustls follows the rules of the public web, and rejects three kinds of certificate that `openssl` makes by default and that redis-cli
//! accepts: X.509 version 1, a server's own certificate with `CA:TRUE`, and one that names its host only in the common name (CN).
//!
//! Such a certificate is rewritten into an equivalent that rustls accepts, and its signature is checked against the original bytes. So
//! rustls still does all of the path validation: signatures, validity periods, key usage, path lengths and name constraints.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_cert::Version;
use x509_cert::der::asn1::{AnyRef, Ia5String, OctetString};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{Decode, Encode, Tag, TagNumber};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};

use super::certificate::{X509, may_issue};

/// The certificates that a client trusts.
#[derive(Debug)]
pub struct Trust {
    certificates: Vec<CertificateDer<'static>>,
    /// The anchors for a certificate that is itself one of `certificates`.
    roots: RootCertStore,
    /// The anchors for any other.
    issuers: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Skips certificates that rustls cannot parse, which a system's bundle may contain.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> Self {
        let (mut roots, mut issuers) = (RootCertStore::empty(), RootCertStore::empty());
        roots.add_parsable_certificates(certificates.iter().cloned());
        issuers.add_parsable_certificates(certificates.iter().filter(|it| may_issue(it)).cloned());
        Self { certificates, roots, issuers, algorithms: super::provider().signature_verification_algorithms }
    }

    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }
}

#[derive(Debug)]
pub struct ServerVerifier {
    pub trust: Arc<Trust>,
    /// A name that the certificate may have instead of the connection's server name.
    pub alias: Option<ServerName<'static>>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (trust, leaf) = (&self.trust, Leaf::of(presented));
        let parsed = ParsedCertificate::try_from(&leaf.certificate)?;
        let algorithms: Vec<_> = trust.algorithms.all.iter().map(|&inner| AsSigned { inner, leaf: &leaf }).collect();
        let algorithms: Vec<_> = algorithms.iter().map(|one| one as &dyn SignatureVerificationAlgorithm).collect();
        let is_listed = trust.certificates.iter().any(|known| known[..] == presented[..]);
        let anchors = if is_listed { &trust.roots } else { &trust.issuers };
        verify_server_cert_signed_by_trust_anchor(&parsed, anchors, intermediates, now, &algorithms)?;
        // A certificate that is itself trusted identifies its server, and its CN is often a mere label.
        let is_pinned = is_listed && leaf.lacks_alt_names;
        if !is_pinned && self.alias.as_ref().is_none_or(|alias| verify_server_name(&parsed, alias).is_err()) {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &Leaf::of(presented).certificate, signed, &self.trust.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &Leaf::of(presented).certificate, signed, &self.trust.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

/// A server's own certificate, in the form that rustls gets to see.
#[derive(Debug)]
struct Leaf {
    certificate: CertificateDer<'static>,
    /// If it was rewritten: its `TBSCertificate`, and the one that the issuer signed.
    bodies: Option<(Vec<u8>, Vec<u8>)>,
    /// Whether the original has no subject alternative names (SANs).
    lacks_alt_names: bool,
}

impl Leaf {
    fn of(presented: &CertificateDer<'_>) -> Self {
        let unchanged = || Self { certificate: presented.clone().into_owned(), bodies: None, lacks_alt_names: false };
        Self::rewritten(presented).unwrap_or_else(unchanged)
    }

    /// Makes it version 3, drops its basic constraints, and turns its CN into a SAN if it has none. `None` if it needs no change, or is
    /// malformed.
    fn rewritten(presented: &[u8]) -> Option<Self> {
        let parsed = X509::from_der(presented).ok()?;
        let body = parsed.tbs_certificate();
        let is_authority = body.get_extension::<BasicConstraints>().ok()?.is_some_and(|(_, it)| it.ca);
        let mut extensions = body.extensions().cloned().unwrap_or_default();
        let lacks_alt_names = extensions.iter().all(|it| it.extn_id != SubjectAltName::OID);
        if body.version() == Version::V3 && !is_authority && !lacks_alt_names {
            return None;
        }
        extensions.retain(|it| it.extn_id != BasicConstraints::OID);
        extensions.extend(common_name(&parsed).filter(|_| lacks_alt_names));
        let (version, extensions) = (Version::V3.to_der().ok()?, extensions.to_der().ok()?);
        let explicit = |number| Tag::ContextSpecific { constructed: true, number: TagNumber(number) };

        let mut parts = Vec::<AnyRef<'_>>::from_der(presented).ok()?;
        let signed = parts.first()?.to_der().ok()?;
        let mut fields = Vec::<AnyRef<'_>>::from_der(&signed).ok()?;
        fields.retain(|field| !field.header().tag().is_context_specific());
        fields.insert(0, AnyRef::new(explicit(0), &version).ok()?);
        fields.push(AnyRef::new(explicit(3), &extensions).ok()?);
        let rewritten = fields.to_der().ok()?;
        parts[0] = AnyRef::from_der(&rewritten).ok()?;
        let certificate = parts.to_der().ok()?.into();
        Some(Self { certificate, bodies: Some((rewritten, signed)), lacks_alt_names })
    }
}

/// A certificate's CN, as a SAN extension.
fn common_name(certificate: &X509) -> Option<Extension> {
    let name = String::from(certificate.tbs_certificate().subject().common_name().ok()??);
    let name = match name.parse() {
        Ok(IpAddr::V4(address)) => GeneralName::IpAddress(OctetString::new(address.octets()).ok()?),
        Ok(IpAddr::V6(address)) => GeneralName::IpAddress(OctetString::new(address.octets()).ok()?),
        Err(_) => GeneralName::DnsName(Ia5String::new(&name).ok()?),
    };
    let extn_value = OctetString::new(SubjectAltName(vec![name]).to_der().ok()?).ok()?;
    Some(Extension { extn_id: SubjectAltName::OID, critical: false, extn_value })
}

/// A signature algorithm that verifies the signature of a rewritten certificate against the original.
#[derive(Debug)]
struct AsSigned<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    leaf: &'a Leaf,
}

impl SignatureVerificationAlgorithm for AsSigned<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let signed = match &self.leaf.bodies {
            Some((rewritten, signed)) if rewritten == message => signed.as_slice(),
            _ => message,
        };
        self.inner.verify_signature(key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}

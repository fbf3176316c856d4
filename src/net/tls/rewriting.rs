//! Rewrites valid certificates into equivalents that the libraries accept. Signatures are still checked against the original bytes.

use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm};
use x509_cert::der::asn1::{AnyRef, OctetString};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{Decode, Encode, Tag, TagNumber, Tagged};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::BasicConstraints;

/// The position of the validity among the fields of a `TBSCertificate` that have no explicit tag.
const VALIDITY_AT: usize = 3;
const EPOCH: &[u8] = b"700101000000Z";

pub(super) const fn explicit(number: u32) -> Tag {
    Tag::ContextSpecific { constructed: true, number: TagNumber(number) }
}

/// A certificate in the form that the libraries get to see.
#[derive(Debug)]
pub(super) struct Rewritten {
    pub certificate: CertificateDer<'static>,
    /// If it has changed: its `TBSCertificate`, and the one that the issuer signed.
    bodies: Option<(Vec<u8>, Vec<u8>)>,
}

impl Rewritten {
    /// Moves dates before 1970 to its start, and drops a path length above 255. The libraries can represent neither.
    pub fn within_limits(original: &CertificateDer<'_>) -> Self {
        let mut rewritten = Self { certificate: original.clone().into_owned(), bodies: None };
        rewritten.edit(|fields| {
            let mut untagged = fields.iter_mut().filter(|field| !is_explicit(field));
            let validity = untagged.nth(VALIDITY_AT)?;
            *validity = since_epoch(validity)?;
            if let Some(extensions) = fields.iter_mut().find(|field| field.first() == Some(&0xa3)) {
                *extensions = without_long_path(extensions)?;
            }
            Some(())
        });
        rewritten
    }

    /// Changes the encoded fields of the `TBSCertificate`. A malformed certificate stays as it is, for rustls to reject.
    pub fn edit(&mut self, change: impl FnOnce(&mut Vec<Vec<u8>>) -> Option<()>) {
        let edited = || {
            let mut parts = elements(&self.certificate)?;
            let mut fields = elements(parts.first()?)?;
            change(&mut fields)?;
            let body = sequence(&fields)?;
            let before = std::mem::replace(&mut parts[0], body.clone());
            (body != before).then_some((sequence(&parts)?, body, before))
        };
        if let Some((certificate, body, before)) = edited() {
            self.certificate = certificate.into();
            self.bodies = Some((body, self.bodies.take().map_or(before, |(_, signed)| signed)));
        }
    }

    pub const fn has_changed(&self) -> bool {
        self.bodies.is_some()
    }
}

pub(super) fn is_explicit(field: &[u8]) -> bool {
    AnyRef::from_der(field).is_ok_and(|field| field.tag().is_context_specific())
}

fn elements(sequence: &[u8]) -> Option<Vec<Vec<u8>>> {
    Vec::<AnyRef<'_>>::from_der(sequence).ok()?.iter().map(|element| element.to_der().ok()).collect()
}

fn sequence(elements: &[Vec<u8>]) -> Option<Vec<u8>> {
    tagged(Tag::Sequence, &elements.concat())
}

pub(super) fn tagged(tag: Tag, content: &[u8]) -> Option<Vec<u8>> {
    AnyRef::new(tag, content).ok()?.to_der().ok()
}

fn since_epoch(validity: &[u8]) -> Option<Vec<u8>> {
    let mut times = Vec::<AnyRef<'_>>::from_der(validity).ok()?;
    for time in &mut times {
        // Two-digit years from 50 are in the last century.
        let years = if time.tag() == Tag::UtcTime { &b"50"[..]..b"70" } else { &b"0000"[..]..b"1970" };
        if years.contains(&time.value()) {
            *time = AnyRef::new(Tag::UtcTime, EPOCH).ok()?;
        }
    }
    times.to_der().ok()
}

fn without_long_path(field: &[u8]) -> Option<Vec<u8>> {
    let mut extensions = Vec::<Extension>::from_der(AnyRef::from_der(field).ok()?.value()).ok()?;
    let constraints = extensions.iter_mut().find(|it| it.extn_id == BasicConstraints::OID);
    let Some(constraints) = constraints.filter(|it| BasicConstraints::from_der(it.extn_value.as_bytes()).is_err())
    else {
        return Some(field.to_vec());
    };
    let [is_authority, length] = Vec::<AnyRef<'_>>::from_der(constraints.extn_value.as_bytes()).ok()?[..] else {
        return None;
    };
    let is_positive = length.tag() == Tag::Integer && length.value().first().is_some_and(u8::is_ascii);
    let unlimited = vec![is_authority].to_der().ok().filter(|_| is_positive)?;
    constraints.extn_value = OctetString::new(unlimited).ok()?;
    tagged(explicit(3), &extensions.to_der().ok()?)
}

/// Calls `verify` with algorithms that check the signatures of these certificates against their originals.
pub(super) fn as_signed<T>(
    algorithms: &[&'static dyn SignatureVerificationAlgorithm],
    chain: &[&Rewritten],
    verify: impl FnOnce(&[&dyn SignatureVerificationAlgorithm]) -> T,
) -> T {
    let wrapped = Vec::from_iter(algorithms.iter().map(|&inner| AsSigned { inner, chain }));
    verify(&Vec::from_iter(wrapped.iter().map(|one| one as &dyn SignatureVerificationAlgorithm)))
}

#[derive(Debug)]
struct AsSigned<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    chain: &'a [&'a Rewritten],
}

impl SignatureVerificationAlgorithm for AsSigned<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let mut bodies = self.chain.iter().filter_map(|it| it.bodies.as_ref());
        let signed = bodies.find(|(rewritten, _)| rewritten == message).map_or(message, |(_, signed)| signed);
        self.inner.verify_signature(key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}

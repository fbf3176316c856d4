//! Finds the validity periods that a certificate depends on: its own, those of its issuers, and those of the CAs for its peers.

use rustls::pki_types::CertificateDer;

use super::certificate::{AUTHORITIES, CHAIN, CertificateError, parse, valid_seconds};
use crate::protocol::reports::tls::{CertificateReport, Validity};

/// Certificates of one file that have the same subject. During a renewal there are two, and either one will do.
struct Subject {
    name: String,
    issuer: String,
    file: &'static str,
    from: u64,
    until: u64,
}

/// Summarizes `chain`, which is not empty. Certificates in it that are not on the path to the root are ignored, as clients ignore them.
///
/// With `now`, in Unix seconds, the other CAs in `authorities` count too, except for expired ones that were left beside a valid one.
pub fn report(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
    now: Option<u64>,
) -> Result<CertificateReport, CertificateError> {
    let leaf = subjects(&chain[..1], CHAIN).pop().ok_or(CertificateError::Malformed(CHAIN))?;
    let lifetime = leaf.until.saturating_sub(leaf.from);
    let validity = |subject: &Subject| {
        let issuer = Some(format!("{} in {}", subject.name, subject.file));
        Validity::new(issuer, subject.from, subject.until, lifetime)
    };
    let mut periods = vec![Validity::new(None, leaf.from, leaf.until, lifetime)];
    let mut rest = subjects(&chain[1..], CHAIN);
    rest.extend(subjects(authorities, AUTHORITIES));
    let has_valid_authority = rest.iter().any(|it| it.file == AUTHORITIES && Some(it.until) >= now);
    let mut last = leaf;
    while last.issuer != last.name
        && let Some(at) = rest.iter().position(|it| it.name == last.issuer)
    {
        last = rest.remove(at);
        periods.push(validity(&last));
    }
    if let Some(now) = now {
        let others = rest.iter().filter(|it| it.file == AUTHORITIES && !(has_valid_authority && it.until < now));
        // Only the next to expire, because a bundle may have hundreds. A CA is often distributed before it becomes valid.
        let next = others.min_by_key(|it| it.until).map(validity);
        periods.extend(next.map(|next| Validity { is_in_chain: false, from: 0, ..next }));
    }
    Ok(CertificateReport::new(periods, !authorities.is_empty()))
}

fn subjects(certificates: &[CertificateDer<'_>], file: &'static str) -> Vec<Subject> {
    let mut found: Vec<Subject> = Vec::new();
    for certificate in certificates.iter().filter_map(parse) {
        let body = certificate.tbs_certificate();
        let name = body.subject().to_string();
        let issuer = body.issuer().to_string();
        let [from, until] = valid_seconds(&certificate);
        match found.iter_mut().find(|known| known.name == name) {
            Some(known) => (known.from, known.until) = (known.from.min(from), known.until.max(until)),
            None => found.push(Subject { name, issuer, file, from, until }),
        }
    }
    found
}

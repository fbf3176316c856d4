//! Reports to operators on the cluster secrets, TLS certificates and links of nodes and proxies. They contain no secret material.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::users::LastSeen;
use crate::topology::config::{AccessConfig, ClientPolicy, LinkPolicy};

const DAY_SECONDS: u64 = 24 * 60 * 60;
/// Warnings start at most this long before a certificate expires.
const WARNING_SECONDS_MAX: u64 = 14 * DAY_SECONDS;
/// Warnings start in the last quarter of a short lifetime. Programs such as cert-manager renew when a third is left.
const WARNING_DIVISOR: u64 = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsReport {
    /// The fingerprints of the secrets that it accepts. It uses the first.
    pub secrets: Vec<String>,
    /// Whether its secret file is world-readable.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_secret_public: bool,
    /// Whether it runs with `--open`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_open: bool,
    /// The certificate that it presents to clients.
    pub certificate: Option<CertificateReport>,
    /// Why the files on disk are not the ones in use.
    pub troubles: Vec<String>,
    /// For a proxy with a certificate: the clients that connected without TLS in the last hour.
    #[serde(skip_serializing_if = "LastSeen::is_empty")]
    pub without_tls: LastSeen,
    /// Of a node: the links that other processes have opened to it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<LinkReport>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateReport {
    /// The earliest end of `periods`, in RFC 3339 format.
    pub expires: String,
    pub expires_unix_seconds: u64,
    /// Whether there is a certificate authority (`ca.crt`) to verify clients with.
    pub has_authority: bool,
    /// The validity of the certificate itself, then of those that it depends on. Releases up to 0.2 report none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub periods: Vec<Validity>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unfit_authorities: Vec<UnfitAuthority>,
}

/// A certificate of `ca.crt` that cannot vouch for clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfitAuthority {
    /// Its position in the file, from 1.
    pub number: usize,
    pub subject: Option<String>,
    /// The predicate of a sentence about it.
    pub why: String,
    /// When it becomes valid, in Unix seconds, if nothing else is wrong with it.
    pub until: Option<u64>,
}

/// One certificate's validity period, in Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Validity {
    /// The subject and file of a CA's certificate. `None` for the process's own.
    pub authority: Option<String>,
    /// Whether clients need it to accept the process. Otherwise it is a CA of client certificates.
    pub is_in_chain: bool,
    pub from: u64,
    pub until: u64,
    pub warn_from: u64,
}

/// Links of one kind from one process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    /// The display name of the process.
    pub from: String,
    /// The fingerprint of the secret that they authenticated with, or `None` for plaintext links.
    pub secret: Option<String>,
    /// How many: a proxy has one for each worker.
    pub count: u64,
    /// Whether they come from another machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_remote: bool,
}

impl TlsReport {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// For `INFO`, since `status` cannot ask proxies in front of Redis servers.
    pub fn info_lines(&self) -> Vec<(String, String)> {
        let Some(certificate) = &self.certificate else { return Vec::new() };
        let addresses: Vec<String> = self.without_tls.keys().map(ToString::to_string).collect();
        vec![
            ("certificate_expires".to_owned(), certificate.expires.clone()),
            ("without_tls".to_owned(), addresses.join(",")),
        ]
    }

    /// Describes what a proxy lacks to satisfy `[access]`. `who` names it in the message.
    pub fn lack(&self, access: AccessConfig, who: &str) -> Option<String> {
        self.lack_for_links(access.links, who).or_else(|| self.lack_for_clients(access.clients, who))
    }

    /// Like `lack`, but only for `links`, which also applies to nodes.
    pub fn lack_for_links(&self, policy: LinkPolicy, who: &str) -> Option<String> {
        let lacks = policy == LinkPolicy::Secret && self.secrets.is_empty();
        lacks.then(|| {
            format!("`links = \"secret\"` needs a secret, and {who} has none: put shards.secret beside its shards.toml, or name it with --secret")
        })
    }

    /// Like `lack`, but only for `clients`.
    pub fn lack_for_clients(&self, policy: ClientPolicy, who: &str) -> Option<String> {
        let (what, remedy) = match (policy, &self.certificate) {
            (ClientPolicy::Tls | ClientPolicy::Certificate, None) => ("a certificate", "start it with --tls DIR"),
            (ClientPolicy::Certificate, Some(own)) if !own.has_authority => ("a ca.crt", "put one beside its tls.crt"),
            _ => return None,
        };
        Some(format!("`clients = \"{}\"` needs {what}, and {who} has none: {remedy}", policy.name()))
    }
}

impl CertificateReport {
    pub fn new(periods: Vec<Validity>, has_authority: bool) -> Self {
        let end = periods.iter().map(|period| period.until).min().unwrap_or_default();
        Self { expires: date(end), expires_unix_seconds: end, has_authority, periods, unfit_authorities: Vec::new() }
    }

    /// A sentence for each certificate of `ca.crt` that cannot vouch for clients at this time.
    pub fn unfit_lines(&self, now_unix_seconds: u64) -> impl Iterator<Item = String> {
        let unfit = self.unfit_authorities.iter().filter(move |it| it.until.is_none_or(|end| now_unix_seconds < end));
        unfit.map(|UnfitAuthority { number, subject, why, .. }| {
            let subject = subject.as_ref().map_or_else(String::new, |subject| format!(" ({subject})"));
            format!("certificate {number} of ca.crt{subject} cannot vouch for clients, because it {why}")
        })
    }

    /// Why clients reject the certificate at this time, if they do.
    pub fn invalidity(&self, now_unix_seconds: u64) -> Option<String> {
        self.periods.iter().filter(|period| period.is_in_chain).find_map(|period| period.invalidity(now_unix_seconds))
    }

    /// A warning if the certificate or one that it depends on is not valid, or expires soon. The text changes once a day.
    pub fn warning(&self, now_unix_seconds: u64) -> Option<String> {
        if self.periods.is_empty() {
            let only = Validity::new(None, 0, self.expires_unix_seconds, u64::MAX);
            return Self::new(vec![only], self.has_authority).warning(now_unix_seconds);
        }
        if let Some(why) = self.invalidity(now_unix_seconds) {
            return Some(format!("{why}: clients that check it cannot connect"));
        }
        let due = self.periods.iter().filter(|period| period.warn_from <= now_unix_seconds);
        let first = due.min_by_key(|period| period.until)?;
        first.invalidity(now_unix_seconds).or_else(|| {
            let left = match (first.until - now_unix_seconds).div_ceil(DAY_SECONDS) {
                0 | 1 => "a day".to_owned(),
                days => format!("{days} days"),
            };
            Some(first.describe(&format!("expires within {left}, at {}", date(first.until))))
        })
    }
}

impl Validity {
    /// A period of the chain. `leaf_lifetime` is that of the process's own certificate: an issuer that is shorter-lived will not be
    /// replaced by a routine renewal in time, so it gets as much notice.
    pub fn new(authority: Option<String>, from: u64, until: u64, leaf_lifetime: u64) -> Self {
        let notice = (until.saturating_sub(from).max(leaf_lifetime) / WARNING_DIVISOR).min(WARNING_SECONDS_MAX);
        Self { authority, is_in_chain: true, from, until, warn_from: until.saturating_sub(notice) }
    }

    fn invalidity(&self, now: u64) -> Option<String> {
        if now < self.from {
            return Some(self.describe(&format!("is not yet valid, and begins at {}", date(self.from))));
        }
        (now > self.until).then(|| self.describe(&format!("expired at {}", date(self.until))))
    }

    /// Continues a sentence whose subject is the process's own certificate.
    fn describe(&self, state: &str) -> String {
        match &self.authority {
            None => state.to_owned(),
            Some(authority) if self.is_in_chain => format!("depends on {authority}, which {state}"),
            Some(authority) => format!("is valid, but the CA {authority} {state}"),
        }
    }
}

fn date(unix_seconds: u64) -> String {
    // Certificates that never expire end with the year 9999, just beyond jiff's range.
    let time = Timestamp::from_second(unix_seconds.cast_signed());
    time.map_or_else(|_| "9999-12-31T23:59:59Z".to_owned(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The warning on day `today` for a leaf and its issuers, each valid from one day to another.
    fn warning(days: &[(u64, u64)], today: u64) -> Option<String> {
        let period = |(at, (from, until)): (usize, &(u64, u64))| {
            let authority = (at > 0).then(|| "CN=middle in tls.crt".to_owned());
            Validity::new(authority, from * DAY_SECONDS, until * DAY_SECONDS, (days[0].1 - days[0].0) * DAY_SECONDS)
        };
        CertificateReport::new(days.iter().enumerate().map(period).collect(), false).warning(today * DAY_SECONDS)
    }

    #[test]
    fn warnings_are_relative_to_the_lifetime_and_cover_both_ends_of_the_whole_chain() {
        for (days, today, expected) in [
            (&[(0, 7)][..], 0, None),
            (&[(0, 7)], 5, None),
            (&[(0, 7)], 6, Some("expires within a day, at 1970-01-08T00:00:00Z")),
            (&[(0, 365)], 350, None),
            (&[(0, 365)], 351, Some("expires within 14 days")),
            (&[(0, 7)], 8, Some("expired at 1970-01-08T00:00:00Z: clients")),
            (&[(1, 7)], 0, Some("is not yet valid, and begins at 1970-01-02T00:00:00Z")),
            (&[(0, 365), (0, 2)], 0, Some("depends on CN=middle in tls.crt, which expires within 2 days")),
            (&[(0, 365), (1, 999)], 0, Some("depends on CN=middle in tls.crt, which is not yet valid")),
            (&[(990, 997), (0, 999)], 990, Some("depends on CN=middle in tls.crt, which expires within 9 days")),
            (&[(2, 3), (0, 7)], 2, None),
        ] {
            let found = warning(days, today);
            let is_right = found.as_ref().zip(expected).is_some_and(|(found, start)| found.starts_with(start));
            assert!(is_right || found.is_none() && expected.is_none(), "{days:?} on day {today}: {found:?}");
        }
    }

    #[test]
    fn a_report_of_an_earlier_release_gets_two_weeks_of_notice() {
        let json = r#"{"expires":"1970-01-21T00:00:00Z","expires_unix_seconds":1728000,"has_authority":false}"#;
        let report: CertificateReport = serde_json::from_str(json).unwrap();
        assert_eq!([5, 6].map(|day| report.warning(day * DAY_SECONDS).is_some()), [false, true]);
    }
}

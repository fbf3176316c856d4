//! Reports to operators on the cluster secrets, TLS certificates and links of nodes and proxies. They contain no secret material.

use serde::{Deserialize, Serialize};

use super::users::LastSeen;
use crate::topology::config::{AccessConfig, ClientPolicy, LinkPolicy};

/// Warnings start this many days before a certificate expires.
const WARNING_DAYS: u64 = 14;
const DAY_SECONDS: u64 = 24 * 60 * 60;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsReport {
    /// The fingerprints of the secrets that it accepts. It uses the first.
    pub secrets: Vec<String>,
    /// The certificate that it presents to clients.
    pub certificate: Option<CertificateReport>,
    /// Why the files on disk are not the ones in use.
    pub troubles: Vec<String>,
    /// For a proxy with a certificate: the clients that connected without TLS in the last hour.
    #[serde(skip_serializing_if = "LastSeen::is_empty")]
    pub without_tls: LastSeen,
    /// Of a node: the links that proxies and nodes have opened to it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<LinkReport>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateReport {
    /// The expiry time in RFC 3339 format.
    pub expires: String,
    pub expires_unix_seconds: u64,
    /// Whether there is a certificate authority (`ca.crt`) to verify clients with.
    pub has_authority: bool,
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
            format!("`links = \"secret\"` needs a secret, and {who} has none: put shards.secret beside its shards.toml")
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
    /// A warning if the certificate has expired or will soon. The text changes once a day.
    pub fn warning(&self, now_unix_seconds: u64) -> Option<String> {
        let Some(left) = self.expires_unix_seconds.checked_sub(now_unix_seconds) else {
            return Some(format!("expired at {}: clients that check it cannot connect", self.expires));
        };
        match left.div_ceil(DAY_SECONDS) {
            0 | 1 => Some(format!("expires within a day, at {}", self.expires)),
            days @ ..=WARNING_DAYS => Some(format!("expires within {days} days, at {}", self.expires)),
            _ => None,
        }
    }
}

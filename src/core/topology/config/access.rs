//! The `[access]` table of `shards.toml`: security requirements for connections.

use serde::{Deserialize, Serialize};

use super::parse::{Keys, Reader, Section};

const ACCESS_KEYS: Keys = Keys::of_first_release(&["clients", "links"]);

/// `[access]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessConfig {
    pub clients: ClientPolicy,
    /// How proxies, nodes and operators have to connect to nodes.
    pub links: LinkPolicy,
}

/// How clients must connect. The variants are ordered from least to most strict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientPolicy {
    #[default]
    Any,
    Tls,
    /// With TLS and a client certificate.
    Certificate,
}

/// How proxies, nodes and operators must connect to nodes. The variants are ordered from least to most strict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LinkPolicy {
    /// With the cluster's secret or without.
    #[default]
    Any,
    /// With the cluster's secret.
    Secret,
}

impl AccessConfig {
    /// Whether it demands nothing, like a file without `[access]`.
    pub fn is_open(&self) -> bool {
        *self == Self::default()
    }
}

impl ClientPolicy {
    /// The value in `shards.toml`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Any => "any",
            Self::Tls => "tls",
            Self::Certificate => "certificate",
        }
    }
}

impl LinkPolicy {
    /// The value in `shards.toml`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Any => "any",
            Self::Secret => "secret",
        }
    }
}

impl Reader<'_> {
    /// Errors never quote an invalid value, because an operator may have mistaken `links = "secret"` for the place to put the secret.
    pub(super) fn access(&mut self, root: &Section<'_>, has_nodes: bool) -> AccessConfig {
        let mut access = AccessConfig::default();
        let Some(section) = self.table(root, "access", "[access]", ACCESS_KEYS) else { return access };
        if let Some(word) = section.get("clients").and_then(|value| self.word(value, "clients")) {
            let all = [ClientPolicy::Any, ClientPolicy::Tls, ClientPolicy::Certificate];
            match all.into_iter().find(|policy| policy.name() == word.text) {
                Some(policy) => access.clients = policy,
                None => self.broken(word.start, "`clients` is `any`, `tls` or `certificate`"),
            }
        }
        if let Some(word) = section.get("links").and_then(|value| self.word(value, "links")) {
            match [LinkPolicy::Any, LinkPolicy::Secret].into_iter().find(|policy| policy.name() == word.text) {
                Some(LinkPolicy::Secret) if !has_nodes => {
                    self.broken(word.start, "`links` applies to Pontoon's nodes, and a file of Redis shards has none");
                }
                Some(policy) => access.links = policy,
                None => self.broken(word.start, "`links` is the word `any` or the word `secret`"),
            }
        }
        access
    }
}

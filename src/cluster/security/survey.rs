//! Summarizes the secrets, certificates and links of a whole cluster from its nodes' reports. Pure logic.
//!
//! `status` prints the summary. The catalog's leader and `pontoon secret` use it to check that their next step locks no process out.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::planted::{self, Bug};
use crate::protocol::internal::control::NodeReport;
use crate::protocol::prose::named;
use crate::protocol::reports::tls::{LinkReport, TlsReport};
use crate::protocol::reports::users::{LastSeen, merged};
use crate::topology::config::{AccessConfig, ClientPolicy, LinkPolicy};
use crate::topology::gates::CLOSED_BY_DEFAULT_FROM;
use crate::topology::{Catalog, NodeName};

/// The TLS and link security state of all reachable processes.
#[derive(Debug, Default, Serialize)]
pub struct TlsSurvey {
    /// The cluster's access policy.
    access: AccessConfig,
    /// Whether the policy is unknown, because no catalog states it.
    #[serde(skip)]
    lacks_policies: bool,
    #[serde(skip)]
    default_rule: DefaultRule,
    /// Links from other processes to the nodes that answered.
    links: u64,
    /// How many of those links are authenticated with a secret.
    links_secured: u64,
    /// The nodes that answered, and their proxies.
    processes: Vec<Surveyed>,
    /// The nodes that did not answer, each with the reason.
    #[serde(skip)]
    silent: Vec<String>,
}

/// Which links need the secret, unless the file demands it of all or the node has `--open`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DefaultRule {
    /// None, because the feature level is too low.
    None,
    #[default]
    Remote,
    /// The remote ones, and the others once every process has the secret.
    SoonAll,
    All,
}

#[derive(Debug, Serialize)]
struct Surveyed {
    /// For example, `node n1`.
    process: String,
    #[serde(skip)]
    is_proxy: bool,
    #[serde(flatten)]
    report: TlsReport,
}

impl TlsSurvey {
    /// Combines the nodes' reports. A node without one did not answer.
    pub fn of<'a>(
        access: AccessConfig,
        reports: impl Iterator<Item = (&'a NodeName, Result<&'a NodeReport, &'a str>)>,
    ) -> Self {
        let (mut survey, mut proxies) = (Self { access, ..Self::default() }, BTreeMap::new());
        for (node, report) in reports {
            let report = match report {
                Ok(report) => report,
                Err(reason) => {
                    survey.silent.push(format!("node {node} ({reason})"));
                    continue;
                }
            };
            survey.processes.push(Surveyed {
                process: format!("node {node}"),
                is_proxy: false,
                report: report.tls.clone(),
            });
            proxies.extend(report.proxies.iter().map(|proxy| ((&proxy.name, &proxy.run_id), &proxy.tls)));
        }
        for ((name, _), report) in proxies {
            survey.processes.push(Surveyed {
                process: format!("proxy {}", name.escape_debug()),
                is_proxy: true,
                report: report.clone(),
            });
        }
        survey.links = survey.all_links().map(|(_, link)| link.count).sum();
        survey.links_secured =
            survey.all_links().filter(|(_, link)| link.secret.is_some()).map(|(_, link)| link.count).sum();
        survey
    }

    /// For nodes without a catalog, which follow their own files: the summary then claims no policy.
    #[must_use]
    pub fn without_policies(self) -> Self {
        Self { lacks_policies: true, ..self }
    }

    /// Adds what the catalog requires besides `[access]`.
    #[must_use]
    pub fn under(self, catalog: &Catalog) -> Self {
        let default_rule = match catalog {
            _ if catalog.level < CLOSED_BY_DEFAULT_FROM => DefaultRule::None,
            _ if catalog.guards_loopback => DefaultRule::All,
            _ if catalog.awaits_secret() => DefaultRule::SoonAll,
            _ => DefaultRule::Remote,
        };
        Self { default_rule, ..self }
    }

    /// Which connected process would be locked out if all links needed the secret.
    pub fn lacks_secret(&self) -> Option<String> {
        if planted::is(Bug::SecretRequiredEarly) {
            return None;
        }
        let used: BTreeSet<_> = self.processes.iter().filter_map(|one| one.report.secrets.first()).collect();
        let without = self.those(|report| report.secrets.is_empty()).map(|who| format!("there is no secret on {who}"));
        without.or_else(|| used.into_iter().find_map(|secret| self.missing(secret))).or_else(|| self.plain_links())
    }

    /// A warning if a user has a password, and any process on a node's machine can still bypass it.
    pub fn loopback_warning(&self) -> Option<String> {
        let has_closed_node = self.processes.iter().any(|one| !one.is_proxy && !one.report.is_open);
        let reason = self.lacks_secret().unwrap_or_else(|| "they are about to".to_owned());
        (self.default_rule == DefaultRule::SoonAll && has_closed_node).then(|| {
            format!(
                "open: links on a node's own machine bypass the passwords, and need the secret only once every process has \
                 shards.secret beside its file ({reason})"
            )
        })
    }

    /// Why the cluster cannot enforce this policy yet. A policy that is no stricter than the current one is never blocked.
    pub fn hindrances(&self, wanted: AccessConfig) -> Vec<String> {
        let mut found = Vec::new();
        if wanted.links > self.access.links {
            found.extend(self.processes.iter().filter_map(|one| one.report.lack_for_links(wanted.links, &one.process)));
            let used: BTreeSet<_> = self.processes.iter().filter_map(|one| one.report.secrets.first()).collect();
            let reason = used.into_iter().find_map(|secret| self.not_accepted(secret)).or_else(|| self.silence());
            let reason = reason.or_else(|| self.plain_links()).filter(|_| found.is_empty());
            found.extend(reason.map(|reason| format!("`links = \"secret\"` would lock out a process: {reason}")));
        }
        if wanted.clients > self.access.clients {
            let proxies = self.processes.iter().filter(|one| one.is_proxy);
            found.extend(proxies.filter_map(|one| one.report.lack_for_clients(wanted.clients, &one.process)));
        }
        found
    }

    /// Why a secret cannot be used yet.
    pub fn not_accepted(&self, secret: &str) -> Option<String> {
        self.missing(secret).or_else(|| self.silence())
    }

    fn missing(&self, secret: &str) -> Option<String> {
        let lacking = self.those(|report| !report.secrets.iter().any(|known| known == secret));
        lacking.map(|who| format!("secret {secret} is missing on {who}"))
    }

    /// Why a secret cannot be the only one yet.
    pub fn not_used(&self, secret: &str) -> Option<String> {
        let others = self.those(|report| report.secrets.first().is_none_or(|first| first != secret));
        let links = || self.links_where(|link| link.secret.as_ref().is_some_and(|proven| proven != secret));
        let reason = others.map(|who| format!("secret {secret} is not the first on {who}"));
        reason
            .or_else(|| links().map(|links| format!("links still use another secret: {links}")))
            .or_else(|| self.silence())
    }

    /// The clients that connected to any proxy without TLS in the last hour.
    pub fn without_tls(&self) -> LastSeen {
        merged(self.processes.iter().map(|one| &one.report.without_tls))
    }

    /// The summary lines for `status`.
    pub fn lines(&self, now_unix_seconds: u64) -> Vec<String> {
        let mut lines = self.link_lines();
        lines.extend(self.loopback_warning());
        lines.extend(self.those(|report| report.is_open).map(|who| format!("started with --open: {who}")));
        let public = self.those(|report| report.is_secret_public);
        lines.extend(
            public.map(|who| format!("warning: the secret file of {who} is world-readable: run `chmod o=` on it")),
        );
        let certificates =
            self.processes.iter().filter_map(|one| Some((&one.process, one.report.certificate.as_ref()?)));
        if let Some((_, first)) = certificates.clone().min_by_key(|(_, certificate)| certificate.expires_unix_seconds) {
            let policy = match self.access.clients {
                _ if self.lacks_policies => "",
                ClientPolicy::Any => "with TLS or without; ",
                ClientPolicy::Tls => "TLS only; ",
                ClientPolicy::Certificate => "TLS with a certificate only; ",
            };
            lines.push(format!("clients: {policy}certificates are valid until {}", first.expires));
            let without = self.processes.iter().filter(|one| one.is_proxy && one.report.certificate.is_none());
            lines.extend(named(without.map(|one| one.process.clone())).map(|who| format!("no certificate: {who}")));
        }
        let mut unfit: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (process, certificate) in certificates {
            for line in certificate.unfit_lines(now_unix_seconds) {
                unfit.entry(line).or_default().push(process.to_string());
            }
            lines.extend(
                certificate.warning(now_unix_seconds).map(|text| format!("the certificate of {process} {text}")),
            );
        }
        lines.extend(unfit.into_iter().filter_map(|(line, who)| Some(format!("{}: {line}", named(who)?))));
        for Surveyed { process, report, .. } in &self.processes {
            lines.extend(report.troubles.iter().map(|trouble| format!("{process} ignores new files: {trouble}")));
        }
        lines
    }

    fn link_lines(&self) -> Vec<String> {
        let kinds: BTreeSet<&Vec<String>> = self.processes.iter().map(|one| &one.report.secrets).collect();
        let has_open_node = self.processes.iter().any(|one| !one.is_proxy && one.report.is_open);
        let rule = if has_open_node { DefaultRule::None } else { self.default_rule };
        if kinds.iter().all(|secrets| secrets.is_empty()) {
            let notice = match rule {
                DefaultRule::None => {
                    "open: nodes do not authenticate proxies; `pontoon secret` is the first step to change that"
                }
                _ => "links: only within one machine, because there is no secret; `pontoon secret` creates one",
            };
            return kinds.first().map(|_| notice.to_owned()).into_iter().collect();
        }
        let policy = match (self.access.links, rule) {
            _ if self.lacks_policies => "",
            (LinkPolicy::Secret, _) | (_, DefaultRule::All) => "; plain links are refused",
            (_, DefaultRule::None) => "; plain links are still allowed",
            (_, DefaultRule::Remote | DefaultRule::SoonAll) => "; plain links are still allowed on loopback",
        };
        let mut lines = vec![format!("links: {} of {} secured{policy}", self.links_secured, self.links)];
        lines.extend(self.plain_links());
        for secrets in &kinds {
            let who =
                self.those(|report| report.secrets == **secrets).filter(|_| kinds.len() > 1 || !self.silent.is_empty());
            let who = who.unwrap_or_else(|| "all processes".to_owned());
            lines.push(match secrets.as_slice() {
                [] => format!("no secret: {who}"),
                [only] => format!("secret {only}: {who}"),
                [first, others @ ..] => format!("secret {first}, and {} accepted too: {who}", others.join(", ")),
            });
        }
        lines
    }

    fn silence(&self) -> Option<String> {
        named(self.silent.iter().cloned()).map(|who| format!("no information about {who}"))
    }

    fn plain_links(&self) -> Option<String> {
        self.links_where(|link| link.secret.is_none()).map(|links| format!("plain links: {links}"))
    }

    fn those(&self, is: impl Fn(&TlsReport) -> bool) -> Option<String> {
        named(self.processes.iter().filter(|one| is(&one.report)).map(|one| one.process.clone()))
    }

    fn links_where(&self, is: impl Fn(&LinkReport) -> bool) -> Option<String> {
        named(self.all_links().filter(|(_, link)| is(link)).map(|(to, link)| format!("{} to {to}", link.from)))
    }

    fn all_links(&self) -> impl Iterator<Item = (&String, &LinkReport)> {
        self.processes.iter().flat_map(|one| one.report.links.iter().map(move |link| (&one.process, link)))
    }
}

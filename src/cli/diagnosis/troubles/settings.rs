//! Configuration problems: rejected files, expiring certificates, an unfinished upgrade, and unauthenticated access.

use std::collections::BTreeMap;

use super::{CLUSTER, Trouble};
use crate::cli::diagnosis::ClusterFacts;
use crate::cli::status::faults::other_file;
use crate::cli::status::upgrade::OpenUpgrade;
use crate::protocol::prose::named;
use crate::protocol::reports::tls::TlsReport;
use crate::protocol::reports::vitals::TroubleKind;
use crate::topology::config::LinkPolicy;
use crate::topology::gates::CLOSED_BY_DEFAULT_FROM;

/// The advice for a `shards.toml` that differs from the accepted one.
const FILE_ADVICE: &str = "clients are not affected. Correct the reported error, or put back the accepted one: \
    `pontoon reshard show --config ANY-VALID-COPY --output FILE`. For an edit whose version is too low, repeat it on the \
    accepted file, and raise `version` there";

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    let tls = || {
        let of_proxies = facts.status.proxies.iter().map(|proxy| (proxy.name.as_str(), &proxy.tls));
        facts.gathered.reports().map(|node| (node.node.as_str(), &node.tls)).chain(of_proxies)
    };
    files(facts)
        .chain(key_files(tls()))
        .chain(certificates(tls(), facts.now_ms))
        .chain(upgrade(facts))
        .chain(open(facts))
        .collect()
}

/// Groups processes that report the same text. Yields each group's names, its first name, and the text.
fn alike<'a>(told: impl Iterator<Item = (&'a str, String)>) -> impl Iterator<Item = (String, &'a str, String)> {
    let mut groups: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    told.for_each(|(name, text)| groups.entry(text).or_default().push(name));
    groups.into_iter().map(|(text, names)| (named(&names).unwrap_or_default(), names[0], text))
}

impl Trouble {
    pub fn of_own_file(reason: &str) -> Self {
        Self::new(
            TroubleKind::FileRefused,
            "this file",
            format!("this command's config file is not the one in use: {reason}"),
            FILE_ADVICE,
        )
    }
}

fn files(facts: &ClusterFacts<'_>) -> impl Iterator<Item = Trouble> {
    let of_nodes = facts.gathered.reports().filter_map(|node| Some((node.node.as_str(), node.file_trouble.clone()?)));
    let of_proxies = facts.status.proxies.iter().filter_map(|proxy| Some((&*proxy.name, proxy.file_trouble.clone()?)));
    let backups = facts.status.backups.iter();
    let of_backups = backups.filter_map(|it| Some((it.destination.as_str(), it.file_trouble.clone()?)));
    let of_backups = of_backups.map(|(url, reason)| {
        let says = other_file(&format!("the backup in {url}"), &reason);
        Trouble::new(TroubleKind::FileRefused, url, says, FILE_ADVICE)
    });
    let of_servers = alike(of_nodes.chain(of_proxies)).map(|(names, first, reason)| {
        let says = other_file(&names, &reason);
        Trouble::new(TroubleKind::FileRefused, names, says, FILE_ADVICE)
            .since(facts.onset(TroubleKind::FileRefused, first))
    });
    of_servers.chain(of_backups)
}

fn key_files<'a>(reports: impl Iterator<Item = (&'a str, &'a TlsReport)>) -> impl Iterator<Item = Trouble> {
    let told = reports.flat_map(|(name, tls)| tls.troubles.iter().map(move |reason| (name, reason.clone())));
    alike(told).map(|(names, _, reason)| {
        let says = format!("new files of {names} are not used: {reason}");
        Trouble::new(
            TroubleKind::FileRefused,
            names,
            says,
            "copy the files again, or wait for a certificate that is not yet valid; do not restart the process until then",
        )
    })
}

fn certificates<'a>(
    reports: impl Iterator<Item = (&'a str, &'a TlsReport)>,
    now_ms: u64,
) -> impl Iterator<Item = Trouble> {
    let told = reports.filter_map(move |(name, tls)| Some((name, tls.certificate.as_ref()?.warning(now_ms / 1000)?)));
    alike(told).map(|(names, _, warning)| {
        let says = format!("the certificate of {names} {warning}");
        let advice =
            "replace tls.crt and tls.key, or ca.crt if it is named, in the directory of --tls; no restart is needed";
        Trouble::new(TroubleKind::CertificateEnds, names, says, advice)
    })
}

fn upgrade(facts: &ClusterFacts<'_>) -> Option<Trouble> {
    let OpenUpgrade { says, advice, for_ms, .. } = OpenUpgrade::of(facts.gathered, facts.gathered.catalog.as_ref()?)?;
    let since = for_ms.map(|for_ms| facts.now_ms.saturating_sub(for_ms));
    Some(Trouble::new(TroubleKind::UpgradeOpen, CLUSTER, says, advice).since(since))
}

fn open(facts: &ClusterFacts<'_>) -> Option<Trouble> {
    let catalog = facts.gathered.catalog.as_ref()?;
    let is_open = |tls: &TlsReport| tls.is_open || catalog.level < CLOSED_BY_DEFAULT_FROM;
    let mut exposed = facts.insights.iter().filter(|(_, insight)| insight.vitals.is_exposed);
    let has_open_node = exposed.any(|(node, _)| facts.gathered.report(node).is_some_and(|report| is_open(&report.tls)));
    let is_exposed = has_open_node || facts.status.proxies.iter().any(|proxy| proxy.is_exposed && is_open(&proxy.tls));
    let needs_users = is_exposed && facts.status.logins.as_ref().is_some_and(|logins| logins.notice().is_some());
    let needs_secret = has_open_node && catalog.access.links != LinkPolicy::Secret;
    let users =
        ("clients need no login", "`pontoon user add` for each application, then `pontoon user set default off`");
    let secret = ("nodes do not authenticate proxies", "`pontoon secret`, then `links = \"secret\"` under [access]");
    let doors = [needs_users.then_some(users), needs_secret.then_some(secret)];
    let (says, advice): (Vec<&str>, Vec<&str>) = doors.into_iter().flatten().unzip();
    let says = format!("other machines can reach the cluster, and {}", says.join(", and "));
    (!advice.is_empty())
        .then(|| Trouble::new(TroubleKind::OpenToAll, CLUSTER, says, format!("run {}", advice.join("; and "))))
}

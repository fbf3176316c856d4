//! Checks a starting proxy's mapping of slots against the keys that its Redis servers hold.
//!
//! A running proxy refuses an edit that remaps slots, but a proxy on a new machine has only the edited file, and one that was down may
//! have an outdated saved copy. Either would report stored keys as missing. So it samples the servers, unless both files agree.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};

use crate::cluster::reload::accepted::AcceptedFile;
use crate::cluster::reload::config_file::load_known;
use crate::cluster::security::tls_client;
use crate::net::resp_client::server_info::ServerInfo;
use crate::net::resp_client::{Endpoint, Limits};
use crate::tools::import::connection::is_refusal;
use crate::tools::import::redis::scan::scan_page;
use crate::topology::config::{GroupConfig, GroupKind};
use crate::topology::{GroupsConfig, HostPort, ShardsFile, Slot};

const TIMEOUT: Duration = Duration::from_secs(1);
const LIMITS: Limits = Limits { connect: TIMEOUT, silence: TIMEOUT, reply_time: TIMEOUT, reply_bytes: 64 << 20 };
/// Each page has about 256 keys.
const PAGES_MAX: usize = 4;
/// Scripts and tools may leave a few keys on a server that does not own them.
const MISFIT_PERCENT_MAX: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The mapping that a proxy starts with.
pub struct CheckedMapping {
    pub config: GroupsConfig,
    /// Whether some groups could not be sampled yet.
    pub is_provisional: bool,
}

/// How well a mapping fits a sample of the stored keys.
struct Fit {
    keys: usize,
    misfits: usize,
    groups: usize,
    is_complete: bool,
}

impl Fit {
    /// Blocks for up to a few seconds.
    fn of(config: &GroupsConfig) -> Self {
        let samples = std::thread::scope(|scope| {
            let threads = Vec::from_iter(config.shards.iter().map(|group| scope.spawn(|| sample_group(group))));
            Vec::from_iter(threads.into_iter().map(|thread| thread.join().expect("a panic ends the process")))
        });
        Self::of_samples(config, &samples)
    }

    fn of_samples(config: &GroupsConfig, samples: &[Option<Vec<Slot>>]) -> Self {
        let runs = config.slots();
        let owner = |slot: &Slot| runs[runs.partition_point(|run| usize::from(run.last) < slot.index())].shard;
        let sampled = || samples.iter().enumerate().filter_map(|(group, slots)| Some((group, slots.as_ref()?)));
        Self {
            keys: sampled().map(|(_, slots)| slots.len()).sum(),
            misfits: sampled().map(|(group, slots)| slots.iter().filter(|slot| owner(slot) != group).count()).sum(),
            groups: sampled().filter(|(_, slots)| !slots.is_empty()).count(),
            is_complete: samples.iter().all(Option::is_some),
        }
    }

    /// One key for each group is tolerated too, such as that of a health check.
    fn is_good(&self) -> bool {
        self.misfits <= self.groups.max(self.keys * MISFIT_PERCENT_MAX / 100)
    }

    fn refusal(&self, config: &GroupsConfig) -> anyhow::Error {
        anyhow!(
            "under version {}, {} of {} sampled keys belong to another shard than the one that holds them, so they would be reported \
             as missing. Use the file of the running proxies (their shards.toml.accepted), or add --trust-mapping",
            config.version,
            self.misfits,
            self.keys
        )
    }
}

/// Returns `chosen`, or else the operator's file if only its mapping fits the stored keys. Fails if neither does.
pub fn check(chosen: GroupsConfig, accepted: &AcceptedFile, path: &Path) -> Result<CheckedMapping> {
    let saved = accepted.read();
    let edit = match load_known(path) {
        Ok(ShardsFile::Groups(edit)) if !chosen.remapped_by(&edit).is_empty() => Some(edit),
        _ => None,
    };
    // With `remap`, the operator has accepted that keys are lost.
    let is_settled =
        edit.is_none() && (saved.is_some() && !accepted.is_unchecked() || chosen.remap || chosen.shards.len() == 1);
    if chosen.kind != GroupKind::Redis || is_settled {
        return Ok(CheckedMapping { config: chosen, is_provisional: false });
    }
    let fit = Fit::of(&chosen);
    if fit.is_good() {
        return Ok(CheckedMapping { config: chosen, is_provisional: !fit.is_complete });
    }
    // An edit that is refused for another reason too, such as a lost password, stays refused.
    let edit = edit.filter(|edit| GroupsConfig { remap: true, ..edit.clone() }.may_follow(&chosen).is_ok());
    match edit.map(|edit| (Fit::of(&edit), edit)) {
        Some((of_edit, edit)) if of_edit.is_good() && of_edit.is_complete => {
            tracing::warn!(
                "the stored keys fit {}, and no longer the saved {accepted}, so that copy is replaced",
                path.display()
            );
            Ok(CheckedMapping { config: edit, is_provisional: false })
        }
        _ => Err(fit.refusal(&chosen)),
    }
}

/// Samples the servers until all groups have answered. Returns only if the mapping does not fit, and then forgets the saved copy.
pub async fn await_misfit(provisional: Option<GroupsConfig>, accepted: AcceptedFile) -> anyhow::Error {
    while let Some(config) = provisional.clone() {
        tokio::time::sleep(RETRY_PAUSE).await;
        let sample = move || (Fit::of(&config), config);
        let Ok((fit, config)) = tokio::task::spawn_blocking(sample).await else { break };
        let was_remapped = accepted.read().is_some_and(|saved| !saved.remapped_by(&config).is_empty());
        if was_remapped || fit.is_good() && fit.is_complete {
            accepted.set_unchecked(false);
            break;
        }
        if !fit.is_good() {
            accepted.forget();
            return fit.refusal(&config);
        }
    }
    std::future::pending().await
}

/// The slots of some keys of the first server that has any. `None` if no server answers.
fn sample_group(group: &GroupConfig) -> Option<Vec<Slot>> {
    let mut found = None;
    for server in &group.servers {
        match sample_server(group, server) {
            Ok(slots) if !slots.is_empty() => return Some(slots),
            Ok(slots) => found = Some(slots),
            Err(error) if is_refusal(&error) => {
                tracing::warn!("the keys of {server} cannot be checked against the mapping of slots: {error:#}");
                found = Some(Vec::new());
            }
            Err(_) => {}
        }
    }
    found
}

fn sample_server(group: &GroupConfig, server: &HostPort) -> Result<Vec<Slot>> {
    let address = server.to_string();
    let tls = group.tls.as_ref().map(|tls| tls_client(&address, tls.directory.as_deref())).transpose()?;
    let login = group.login.iter().flat_map(|login| login.words().split_off(1)).map(Vec::from).collect();
    let mut connection = Endpoint { address, login, tls, limits: LIMITS }.connect()?;
    // The login may lack the right to `INFO`.
    let used =
        ServerInfo::ask(&mut connection, "keyspace").ok().and_then(|info| info.databases().find(|(_, keys)| *keys > 0));
    let database = used.map_or(0, |(number, _)| number);
    let (mut slots, mut cursor) = (Vec::new(), Some("0".to_owned()));
    for _ in 0..PAGES_MAX {
        let Some(from) = cursor else { break };
        let names;
        (cursor, names) = scan_page(&mut connection, database, &from)?;
        slots.extend(names.iter().map(|name| Slot::of_key(name)));
    }
    Ok(slots)
}

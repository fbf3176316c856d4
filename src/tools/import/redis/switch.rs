//! `--switch`: the cutover, which ends an import without losing a write.
//!
//! Once the cluster has nearly caught up, the source is *fenced*: it is configured to require more replicas than it can have, so it refuses
//! all writes, as does any of its replicas that is promoted. Then the last writes are applied, and both sides are compared.
//!
//! The original settings are saved to disk before any is changed, and any failure restores them. After a crash the source stays fenced:
//! rerunning the command resumes the cutover, and `--release` undoes it. Each change is also written to the server's configuration file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::super::compare::{self, ImportComparison};
use super::super::job::{ImportJob, POLL_INTERVAL, RETRY_PAUSE, StopRequested};
use super::super::state::StateDirectory;
use super::guard::MinReplicas;
use super::pool::EMPTYING_FILE;
use super::scan::RedisScan;
use super::server::{RedisMaster, SLOTS_MOVED};
use super::spool::MasterSpool;
use crate::net::lock;
use crate::net::resp_client::server_info::ServerInfo;
use crate::protocol::prose::{joined, named};
use crate::tools::import::indexes::copy_indexes;

use crate::net::resp_client::{Endpoint, RespConnection, RespValue};

/// The file with the original settings, in the import's directory.
pub const SWITCH_FILE: &str = "switch.json";
/// The same for the completed cutovers of the directory's earlier imports. Nothing undoes those.
const SWITCHED_FILE: &str = "switched.json";
/// The addresses of the servers that an earlier cutover had fenced already. Undoing this one leaves them so.
const FENCED_FILE: &str = "fenced.json";
/// The fencing settings in the order of setting, under the names that all releases accept. A lag of 0 would disable the second one.
const FENCE: [(&str, &str); 2] = [("min-slaves-max-lag", "10"), ("min-slaves-to-write", "65535")];
/// The source is fenced once the cluster can catch up within this time.
const NEAR: Duration = Duration::from_secs(1);
/// It is also fenced at a lag up to this, once waiting no longer helps.
const STEADY_LAG_MAX: Duration = Duration::from_secs(20);
/// The fence is lifted if the last writes have not been applied within this time.
const ARRIVAL_MAX: Duration = Duration::from_secs(30);
const COMPARED_KEYS: u64 = 1000;
const COUNTS_MAX: usize = 5;

/// Each server's original values of the [`FENCE`] settings, by address.
type Settings = BTreeMap<String, Vec<String>>;

struct Switch<'a> {
    job: &'a ImportJob,
    masters: &'a [RedisMaster],
    spools: &'a [MasterSpool<'a>],
    before: Settings,
}

/// Fences the source, and verifies that the cluster has all its data.
pub fn run<'a>(
    job: &'a ImportJob,
    masters: &'a [RedisMaster],
    spools: &'a [MasterSpool<'a>],
) -> Result<ImportComparison> {
    let mut switch = Switch { job, masters, spools, before: job.state().load(SWITCH_FILE)?.unwrap_or_default() };
    let outcome = switch.attempt();
    job.set_urgent(false);
    let error = match outcome {
        Ok(comparison) => return Ok(comparison),
        Err(error) if switch.before.is_empty() => return Err(error),
        Err(error) => error,
    };
    match undo(job.state(), &switch.before, |address| Ok(masters[0].endpoint().at(address))) {
        Ok(outcome) => Err(error.context(format!("the switch is undone, and {outcome}"))),
        Err(stuck) => bail!("the switch failed ({error:#}) and could not be undone: {stuck:#}"),
    }
}

impl Switch<'_> {
    fn attempt(&mut self) -> Result<ImportComparison> {
        let job = self.job;
        self.servers()?;
        self.approach()?;
        self.masters.iter().try_for_each(|master| copy_indexes(job, master))?;
        check_account(job)?;
        check_selection(job, self.masters)?;
        // A key that was on two servers for a while may have the wrong one's value, and a sample would miss that.
        let whole =
            job.has_several_sources().then(|| self.compare(|scan| compare::run(job, scan, None))).transpose()?;
        compare::check_readable(job, &mut RedisScan::new(job, self.masters))?;
        self.fence()?;
        job.set_urgent(true);
        ensure!(
            self.catch_up(ARRIVAL_MAX, true)?,
            "a server does not answer, or its last writes take over 30 s to arrive"
        );
        check_account(job)?;
        self.check_counts()?;
        if let Some(whole) = whole {
            self.compare(|scan| compare::recheck(job, scan, whole))?;
        }
        let keys_max = job.args.compare.unwrap_or(Some(COMPARED_KEYS));
        let comparison = self.compare(|scan| compare::run(job, scan, keys_max))?;
        // A server that was restarted meanwhile has lost its fence.
        for server in self.servers()? {
            ensure!(is_fenced(&server)?, "{} has lost the settings that make it refuse writes", server.address);
        }
        Ok(comparison)
    }

    fn compare(&self, run: impl FnOnce(&mut RedisScan<'_>) -> Result<ImportComparison>) -> Result<ImportComparison> {
        let outcome = run(&mut RedisScan::new(self.job, self.masters)).and_then(|comparison| {
            ensure!(comparison.different == 0, "source and cluster differ:\n{}", comparison.lines().join("\n"));
            Ok(comparison)
        });
        if self.job.has_several_sources() && outcome.as_ref().is_err_and(|error| !error.is::<StopRequested>()) {
            // Deleting a duplicate from one server deletes the other's key from the cluster, so following cannot repair this.
            self.job.state().save(EMPTYING_FILE, &true)?;
            tracing::warn!("the next run copies all servers again");
        }
        outcome
    }

    /// Waits until the cluster is as near to the source as it gets.
    fn approach(&self) -> Result<()> {
        let mut lags = Vec::new();
        while !is_as_near_as_it_gets(&lags) {
            let began = self.job.clock.now();
            if self.catch_up(STEADY_LAG_MAX, false)? {
                lags.push(self.job.clock.now().since(began));
            } else {
                lags.clear();
            }
        }
        Ok(())
    }

    /// Whether the cluster reaches the source's current offsets within this time.
    fn catch_up(&self, time: Duration, is_fenced: bool) -> Result<bool> {
        let began = self.job.clock.now();
        for spool in self.spools {
            let position = || {
                // The fence lets a suspended receiver reconnect, so until then only what it has received counts.
                if !is_fenced && spool.is_suspended.load(Relaxed) {
                    return spool.position().context("no snapshot has arrived");
                }
                let info = ServerInfo::of(spool.master.endpoint().connect()?.ask(spool.master.position_request())?)?;
                anyhow::Ok((info.history().to_owned(), info.offset()?))
            };
            // The receiver already reports an unresponsive master.
            let Ok((history, offset)) = position() else { return self.job.pause(RETRY_PAUSE).map(|()| false) };
            tracing::debug!("the switch waits for offset {offset} of replication ID {history}");
            while !spool.has_applied(&history, offset) {
                // Behind the fence, it waits regardless: a suspended receiver reconnects, and another ID may lack writes.
                if !is_fenced && !spool.may_reach(&history, offset) {
                    return self.job.pause(RETRY_PAUSE).map(|()| false);
                }
                if self.job.clock.now().since(began) > time {
                    tracing::debug!("the cluster has not caught up with offset {offset} within {time:?}");
                    return Ok(false);
                }
                self.job.pause(POLL_INTERVAL)?;
            }
        }
        Ok(true)
    }

    /// The masters, then their replicas.
    fn servers(&self) -> Result<Vec<Endpoint>> {
        let (mut servers, mut replicas) = (Vec::new(), Vec::new());
        for master in self.masters {
            master.find_again()?;
            let endpoint = master.endpoint();
            let info = ServerInfo::ask(&mut endpoint.connect()?, "replication")?;
            ensure!(info.text("role") == "master", "{} is a replica: --switch needs the master", endpoint.address);
            replicas.extend(info.replicas().iter().map(|address| endpoint.at(address)));
            servers.push(endpoint);
        }
        ensure!(RedisMaster::have_same_slots(self.masters)?, SLOTS_MOVED);
        servers.append(&mut replicas);
        Ok(servers)
    }

    fn fence(&mut self) -> Result<()> {
        let (mut open, mut before) = (Vec::new(), self.before.clone());
        let mut fenced_earlier = fenced_earlier(self.job.state())?;
        fenced_earlier.retain(|address| before.contains_key(address));
        for server in self.servers()? {
            let mut connection = server.connect()?;
            let found = settings(&mut connection)
                .with_context(|| format!("{} cannot be made to refuse writes", server.address))?;
            if before.get(&server.address).is_none_or(|saved| has_fence(saved)) {
                fenced_earlier.extend(has_fence(&found).then(|| server.address.clone()));
                before.insert(server.address.clone(), self.original(&server.address, found)?);
            }
            open.push((server.address, connection));
        }
        self.job.state().save(FENCED_FILE, &fenced_earlier)?;
        self.job.state().save(SWITCH_FILE, &before)?;
        self.before = before;
        // Pause so that writes stop on all masters at once. Redis before 6.2 cannot pause only writes, but is still fenced.
        let masters = self.masters.len();
        open[..masters].iter_mut().for_each(|(_, it)| drop(it.ask(&["CLIENT", "PAUSE", "10000", "WRITE"])));
        let fenced = open.iter_mut().try_for_each(|(address, connection)| {
            let set =
                FENCE.iter().try_for_each(|(name, value)| connection.ask(&["CONFIG", "SET", name, value]).map(drop));
            set.with_context(|| format!("{address} cannot be made to refuse writes"))
        });
        open[..masters].iter_mut().for_each(|(_, it)| drop(it.ask(&["CLIENT", "UNPAUSE"])));
        fenced?;
        for (address, connection) in &mut open {
            if let Err(error) = connection.ask(&["CONFIG", "REWRITE"]) {
                tracing::warn!(
                    "{address} takes writes again if it restarts, because CONFIG REWRITE has failed ({error:#}): add \
                     `min-replicas-to-write 65535` to its configuration, or keep it from restarting"
                );
            }
        }
        Ok(())
    }

    /// The settings to go back to. A fence that an earlier cutover has left is never among them.
    fn original(&self, address: &str, mut found: Vec<String>) -> Result<Vec<String>> {
        if !has_fence(&found) {
            return Ok(found);
        }
        let mut earlier: Settings = self.job.state().load(SWITCHED_FILE)?.unwrap_or_default();
        if let Some(original) = earlier.remove(address).filter(|it| !has_fence(it)) {
            return Ok(original);
        }
        tracing::warn!(
            "{address} refuses writes since an earlier switch, so its min-replicas-to-write is assumed to have been 0"
        );
        "0".clone_into(&mut found[1]);
        Ok(found)
    }

    /// Checks that both sides have the same number of keys without an expiry, which catches what a sample would miss. Other keys may
    /// expire. Each key that was left out or evicted excuses a difference of one.
    fn check_counts(&self) -> Result<()> {
        let job = self.job;
        let Some(excused) = lock(&job.account).keys_max().filter(|_| job.args.pattern.is_none()) else { return Ok(()) };
        let mut counts: (u64, u64) = (0, 0);
        for _ in 0..COUNTS_MAX {
            let ours = ServerInfo::of(job.ask_anywhere(&["INFO", "keyspace"])?)?;
            counts = (0, job.claimed().into_iter().map(|(_, target)| ours.lasting_keys(target.number())).sum());
            for master in self.masters {
                let theirs = ServerInfo::ask(&mut master.endpoint().connect()?, "keyspace")?;
                counts.0 += job.map.pairs().map(|(database, _)| theirs.lasting_keys(database)).sum::<u64>();
            }
            if counts.0.abs_diff(counts.1) <= excused {
                return Ok(());
            }
            job.pause(RETRY_PAUSE)?;
        }
        bail!("the source has {} keys without an expiry, and the cluster {}: --compare names them", counts.0, counts.1)
    }
}

/// Refuses to send clients to an empty database because of a wrong `--db` or `--match`.
pub fn check_selection(job: &ImportJob, masters: &[RedisMaster]) -> Result<()> {
    if job.takes_everything() || lock(&job.account).total() > 0 {
        return Ok(());
    }
    for (_, target) in job.claimed() {
        if job.ask(target, &["DBSIZE"])?.into_integer()? > 0 {
            return Ok(());
        }
    }
    for master in masters {
        let info = ServerInfo::ask(&mut master.endpoint().connect()?, "keyspace")?;
        let used = info.databases().filter(|(_, keys)| *keys > 0);
        if let Some(used) = named(used.map(|(database, keys)| format!("{keys} in database {database}"))) {
            bail!("no switch: --db and --match select none of the source's keys, of which it has {used}");
        }
    }
    Ok(())
}

/// Refuses a cutover that would lose what was left out.
pub fn check_account(job: &ImportJob) -> Result<()> {
    job.evictions.settle(job)?;
    let account = lock(&job.account);
    let reasons: Vec<String> = account.groups().iter().map(|group| group.line()).collect();
    ensure!(
        reasons.is_empty() || job.args.allow_left_out,
        "no switch, unless --allow-left-out says that these may be lost:\n{}",
        reasons.join("\n")
    );
    Ok(())
}

fn fenced_earlier(state: &StateDirectory) -> Result<BTreeSet<String>> {
    Ok(state.load(FENCED_FILE)?.unwrap_or_default())
}

/// Restores the settings of all servers, and then forgets them. Returns the source's state, in words.
fn undo(state: &StateDirectory, before: &Settings, server_at: impl Fn(&str) -> Result<Endpoint>) -> Result<String> {
    let fenced = fenced_earlier(state)?;
    let mut stuck = Vec::new();
    for (address, values) in before.iter().filter(|(address, _)| !fenced.contains(*address)) {
        let restore = || {
            let mut connection = server_at(address)?.connect()?;
            if settings(&mut connection)? != *values {
                let mut pairs = FENCE.iter().zip(values).rev();
                pairs.try_for_each(|((name, _), value)| connection.ask(&["CONFIG", "SET", name, value]).map(drop))?;
            }
            match connection.ask(&["CONFIG", "REWRITE"]) {
                Err(error) if !error.to_string().contains("without a config file") => tracing::warn!(
                    "CONFIG REWRITE has failed on {address} ({error:#}): if its configuration has `min-replicas-to-write 65535`, \
                     remove that, or it refuses writes after a restart"
                ),
                _ => {}
            }
            anyhow::Ok(())
        };
        if let Err(error) = restore() {
            stuck.push(format!("{address} may refuse writes until it gets {} ({error:#})", commands(values)));
        }
    }
    ensure!(stuck.is_empty(), stuck.join("; "));
    state.remove(&[SWITCH_FILE, FENCED_FILE])?;
    Ok(match named(&fenced) {
        Some(servers) => format!("an earlier switch still keeps writes from {servers}"),
        None => "the source takes writes again".to_owned(),
    })
}

/// For `--release`: undoes the unfinished cutover of the import that it has ended, if there is one.
pub fn undo_abandoned_switch(job: &ImportJob) -> Result<()> {
    if !job.args.state.join(SWITCH_FILE).exists() {
        return Ok(());
    }
    let state = StateDirectory::open(&job.args.state).context("keys expire again, but the switch is not undone")?;
    let (Some(source), Some(before)) = (job.abandoned_source(&state)?, state.load::<Settings>(SWITCH_FILE)?) else {
        return Ok(());
    };
    let server_at = |address: &str| job.source_endpoint(address.to_owned(), source.starts_with("rediss://"));
    let outcome = undo(&state, &before, server_at).context("keys expire again, but the switch is not undone")?;
    tracing::warn!("an unfinished switch of {} is undone, and {outcome}", joined(before.keys()));
    Ok(())
}

/// Moves the settings from before a completed cutover out of the way of a new import.
pub fn set_aside(state: &StateDirectory) -> Result<()> {
    let Some(latest) = state.load::<Settings>(SWITCH_FILE)? else { return Ok(()) };
    let mut all: Settings = state.load(SWITCHED_FILE)?.unwrap_or_default();
    all.extend(latest);
    state.save(SWITCHED_FILE, &all)?;
    state.remove(&[SWITCH_FILE, FENCED_FILE])
}

fn has_fence(values: &[String]) -> bool {
    values.get(1).is_some_and(|count| count == FENCE[1].1)
}

/// Whether a server has the fencing settings.
pub fn is_fenced(server: &Endpoint) -> Result<bool> {
    Ok(settings(&mut server.connect()?)?.iter().eq(FENCE.iter().map(|(_, value)| value)))
}

pub fn min_replicas(connection: &mut RespConnection) -> Result<MinReplicas> {
    let values = settings(connection)?;
    Ok(MinReplicas { lag_max: values[0].parse()?, count: values[1].parse()? })
}

/// After a cutover: the instructions for making each server accept writes again.
pub fn way_back(job: &ImportJob) -> Result<Vec<String>> {
    let before: Settings = job.state().load(SWITCH_FILE)?.unwrap_or_default();
    Ok(before
        .iter()
        .map(|(address, values)| format!("{address} takes writes again after {}", commands(values)))
        .collect())
}

/// The commands that set the [`FENCE`] settings to these values.
fn commands(values: &[String]) -> String {
    let lines = FENCE.iter().zip(values).map(|((name, _), value)| format!("`CONFIG SET {name} {value}`"));
    format!("{} and `CONFIG REWRITE`", joined(lines))
}

/// A server's current values of the [`FENCE`] settings.
fn settings(connection: &mut RespConnection) -> Result<Vec<String>> {
    let value = |(name, _): &(&str, &str)| {
        let found = connection.ask(&["CONFIG", "GET", name])?.into_list()?.pop();
        found.unwrap_or(RespValue::Nil).into_text().with_context(|| format!("it has no {name}"))
    };
    FENCE.iter().map(value).collect()
}

/// Judges the times that the cluster took to catch up, in a row. A large key that keeps changing is reread for ever,
/// so the lag never falls below the time that this takes.
fn is_as_near_as_it_gets(lags: &[Duration]) -> bool {
    match lags {
        [.., last] if *last <= NEAR => true,
        // The first may include the end of the snapshot.
        [_, .., before, last] => *last >= *before * 9 / 10,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_switch_waits_only_while_the_lag_shrinks() {
        let is_due =
            |seconds: &[u64]| is_as_near_as_it_gets(&Vec::from_iter(seconds.iter().copied().map(Duration::from_secs)));
        assert!(is_due(&[1]) && is_due(&[9, 4, 4]) && is_due(&[9, 6, 3, 4]));
        assert!(!is_due(&[]) && !is_due(&[4, 4]) && !is_due(&[16, 8, 4, 2]));
    }
}

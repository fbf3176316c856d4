//! Detects missing proxies. No I/O. No file lists the proxies, so one is missing only if it was connected and vanished without notice.

use std::collections::BTreeMap;
use std::time::Duration;

use super::chronicle::Chronicle;
use super::millis;
use crate::net::Moment;
use crate::protocol::internal::control::ProxyReport;
use crate::protocol::reports::vitals::{ProxySign, ProxyState};

/// Three heartbeats of an idle proxy.
const SILENT_AFTER: Duration = Duration::from_millis(1500);
/// A missing proxy is forgotten after this long, or when another replaces it.
const MISSED_MAX: Duration = Duration::from_secs(600);

#[derive(Debug)]
struct Known {
    name: String,
    heard: Moment,
    is_connected: bool,
    /// What the last event about it says.
    is_told_connected: bool,
    is_ending: bool,
}

/// The connected and missing proxies, by run ID.
#[derive(Debug, Default)]
pub struct KnownProxies(BTreeMap<String, Known>);

impl KnownProxies {
    /// Handles a proxy's report as it arrives, because a proxy that is shutting down may be gone before the next sample.
    pub fn hear(&mut self, report: Option<&ProxyReport>) {
        if let Some((known, report)) = report.and_then(|report| Some((self.0.get_mut(&report.run_id)?, report))) {
            known.is_ending |= report.is_ending;
        }
    }

    /// Updates from the proxy connections and the times of their last frames. `is_news` is false after this node has started or
    /// stalled, because proxies then come and go on its account.
    pub fn follow<'a>(
        &mut self,
        connected: impl Iterator<Item = (&'a ProxyReport, Moment)>,
        (chronicle, is_news): (&mut Chronicle, bool),
        now: Moment,
    ) {
        let mut present: BTreeMap<&str, (&ProxyReport, Moment)> = BTreeMap::new();
        for (report, heard) in connected {
            let last = present.entry(&report.run_id).or_insert((report, heard));
            last.1 = last.1.max(heard);
        }
        self.0.retain(|run_id, known| {
            let is_connected = present.contains_key(&**run_id);
            known.is_connected = is_connected;
            if (is_news || known.is_ending)
                && std::mem::replace(&mut known.is_told_connected, is_connected) != is_connected
            {
                let what = match (is_connected, known.is_ending) {
                    (true, _) => "back",
                    (false, true) => "ended",
                    (false, false) => "gone",
                };
                chronicle.note_of_other(now, format!("proxy {} {what}", known.name));
            }
            is_connected || now.since(known.heard) < MISSED_MAX
        });
        for (run_id, (report, heard)) in present {
            if let Some(known) = self.0.get_mut(run_id) {
                known.heard = known.heard.max(heard);
                continue;
            }
            self.forget_one_for(&report.name);
            if is_news {
                chronicle.note(now, format!("proxy {} connected", report.name));
            }
            let known = Known {
                name: report.name.clone(),
                heard: now,
                is_connected: true,
                is_told_connected: true,
                is_ending: report.is_ending,
            };
            self.0.insert(run_id.to_owned(), known);
        }
    }

    /// A restarted proxy may have a new name and address. It replaces the missing proxy of the same name, or else the one missing longest.
    fn forget_one_for(&mut self, name: &str) {
        let gone = self.0.iter().filter(|(_, known)| !known.is_connected);
        if let Some((run_id, _)) = gone.min_by_key(|(_, known)| (known.name != name, known.is_ending, known.heard)) {
            let run_id = run_id.clone();
            self.0.remove(&run_id);
        }
    }

    /// The current state of each proxy.
    pub fn signs(&self, now: Moment) -> Vec<ProxySign> {
        let sign = |(run_id, known): (&String, &Known)| {
            let ago = now.since(known.heard);
            let state = match known.is_connected {
                true if ago < SILENT_AFTER => ProxyState::Heard,
                true => ProxyState::Silent,
                // A node that was partitioned missed the shutdown notice, and the other nodes' reports correct it.
                false if known.is_ending => ProxyState::Ended,
                false => ProxyState::Gone,
            };
            ProxySign { run_id: run_id.clone(), name: known.name.clone(), ago_ms: millis(ago), state }
        };
        self.0.iter().map(sign).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_stall_only_a_proxy_that_stays_away_is_an_event() {
        let (mut known, mut chronicle, now) = (KnownProxies::default(), Chronicle::default(), Moment::default());
        let reports =
            ["a", "b"].map(|name| ProxyReport { name: name.into(), run_id: name.into(), ..Default::default() });
        for (connected, is_news) in [(2, false), (0, false), (1, false), (1, true)] {
            known.follow(reports[..connected].iter().map(|report| (report, now)), (&mut chronicle, is_news), now);
        }
        assert_eq!(Vec::from_iter(chronicle.events(9, now).into_iter().map(|event| event.says)), ["proxy b gone"]);
    }

    #[test]
    fn a_proxy_is_missed_until_another_comes_unless_it_said_that_it_ends() {
        let (mut known, mut chronicle) = (KnownProxies::default(), Chronicle::default());
        let at = |seconds| Moment::at(Duration::from_secs(seconds));
        let mut look = |known: &mut KnownProxies, names: &[&str], heard, now| {
            let report = |name: &&str| ProxyReport {
                name: (*name).to_owned(),
                run_id: (*name).to_owned(),
                ..ProxyReport::default()
            };
            let reports: Vec<_> = names.iter().map(report).collect();
            known.follow(reports.iter().map(|report| (report, at(heard))), (&mut chronicle, true), at(now));
            known.signs(at(now)).iter().map(|sign| format!("{} {:?}", sign.name, sign.state)).collect::<Vec<_>>()
        };
        assert_eq!(look(&mut known, &["a", "b", "c"], 0, 10), ["a Heard", "b Heard", "c Heard"]);
        known.hear(Some(&ProxyReport { run_id: "a".to_owned(), is_ending: true, ..ProxyReport::default() }));
        assert_eq!(look(&mut known, &["c"], 10, 12), ["a Ended", "b Gone", "c Silent"]);
        assert_eq!(look(&mut known, &["d"], 13, 13), ["a Ended", "c Gone", "d Heard"]);
        assert_eq!(look(&mut known, &["d"], 700, 700), ["d Heard"]);
        let events: Vec<_> = chronicle.events(4, at(700)).into_iter().map(|event| event.says).collect();
        assert_eq!(events, ["proxy d connected", "proxy c gone", "proxy b gone", "proxy a ended"]);
    }
}

//! The last hour of a cluster, merged from its nodes' samples. The samples of a node that has died or restarted are kept.

use std::collections::BTreeMap;

use serde::Serialize;

use super::events::{self, ClusterEvent};
use crate::cli::diagnosis::load::Rates;
use crate::cli::status::gather::Insights;
use crate::protocol::reports::vitals::{EventMark, SAMPLE_MS, SAMPLES_MAX};
use crate::topology::NodeName;

pub const KEPT_MS: u64 = SAMPLES_MAX as u64 * SAMPLE_MS;
/// The same event has slightly different times in two polls.
const SAME_EVENT_WITHIN_MS: u64 = 1000;
/// The most marks that are kept. The oldest go first.
const MARKS_MAX: usize = 2000;

/// The body of `/api/graphs`. Samples are listed by the end of their interval, in Unix milliseconds on the local clock.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Timeline {
    /// The requests that came through proxies.
    pub load: BTreeMap<u64, Rates>,
    pub nodes: BTreeMap<NodeName, BTreeMap<u64, NodeSample>>,
    /// The events that graphs mark, oldest first.
    pub marks: Vec<ClusterEvent>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct NodeSample {
    pub memory_bytes: u64,
    pub disk_free_bytes: Option<u64>,
    pub cpu_percent: u64,
}

impl Timeline {
    /// How many samples a node must send, so that there is no gap after the last one that it has sent.
    pub fn samples_missing(&self, node: &NodeName, now_ms: u64) -> usize {
        let last_ms = self.nodes.get(node).and_then(BTreeMap::last_key_value).map_or(0, |(at_ms, _)| *at_ms);
        (now_ms.saturating_sub(last_ms).min(KEPT_MS) / SAMPLE_MS) as usize
    }

    /// Adds what the nodes have sent, and drops what is older than an hour.
    pub fn merge(&mut self, insights: &Insights, now_ms: u64) {
        for (node, insight) in insights {
            for sample in &insight.vitals.samples {
                // An interval ends at the node's first check after a multiple of its length.
                let at_ms = (insight.at_ms.saturating_sub(sample.ago_ms) + SAMPLE_MS / 2) / SAMPLE_MS * SAMPLE_MS;
                let (memory_bytes, disk_free_bytes, cpu_percent) =
                    (sample.memory_bytes, sample.disk_free_bytes, sample.cpu_percent);
                self.nodes
                    .entry(node.clone())
                    .or_default()
                    .insert(at_ms, NodeSample { memory_bytes, disk_free_bytes, cpu_percent });
                // Several nodes hear each proxy. One that was cut off, or is not the catalog's, has heard less.
                let (rates, known) = (Rates::of(&sample.load, sample.span_ms), self.load.entry(at_ms).or_default());
                if (rates.requests_per_second, rates.errors_per_second)
                    > (known.requests_per_second, known.errors_per_second)
                {
                    *known = rates;
                }
            }
        }
        self.merge_marks(insights);
        let from_ms = now_ms.saturating_sub(KEPT_MS);
        self.load.retain(|at_ms, _| *at_ms >= from_ms);
        self.nodes.values_mut().for_each(|samples| samples.retain(|at_ms, _| *at_ms >= from_ms));
        self.nodes.retain(|_, samples| !samples.is_empty());
        let outdated = self.marks.partition_point(|mark| mark.at_ms < from_ms);
        self.marks.drain(..outdated.max(self.marks.len().saturating_sub(MARKS_MAX)));
    }

    fn merge_marks(&mut self, insights: &Insights) {
        for event in
            events::merged(insights).into_iter().filter(|it| it.mark.is_some_and(|mark| mark != EventMark::Other))
        {
            let near = self.marks.partition_point(|mark| mark.at_ms + SAME_EVENT_WITHIN_MS < event.at_ms);
            let mut near =
                self.marks[near..].iter().take_while(|mark| mark.at_ms <= event.at_ms + SAME_EVENT_WITHIN_MS);
            if !near.any(|mark| mark.says == event.says) {
                self.marks.insert(self.marks.partition_point(|mark| mark.at_ms <= event.at_ms), event);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::status::gather::Insight;
    use crate::protocol::reports::measures::Tally;
    use crate::protocol::reports::vitals::{EventReport, SampleReport};

    const NOW_MS: u64 = 100 * KEPT_MS + 3000;

    fn insight(node: &str, at_ms: u64, requests: u64) -> (NodeName, Insight) {
        let mut insight = Insight { at_ms, ..Insight::default() };
        let load = Tally { requests, failed: 1, latencies: vec![requests] };
        insight.vitals.samples =
            vec![SampleReport { ago_ms: 2800, span_ms: SAMPLE_MS, load, cpu_percent: 7, ..SampleReport::default() }];
        let event = |says: &str, mark| EventReport { ago_ms: 5000, says: says.to_owned(), is_of_others: false, mark };
        insight.vitals.events = vec![event("n1 leads a", Some(EventMark::Election)), event("n3 gone", None)];
        (NodeName::new(node), insight)
    }

    #[test]
    fn nodes_that_hear_the_same_proxies_count_them_once_and_outlive_their_death_for_an_hour() {
        let mut timeline = Timeline::default();
        timeline.merge(&[insight("n1", NOW_MS, 5000), insight("n2", NOW_MS, 20)].into(), NOW_MS);
        timeline.merge(&[insight("n2", NOW_MS + 40, 20)].into(), NOW_MS + 40);
        let rates = timeline.load[&(NOW_MS - 3000)];
        assert_eq!(
            (timeline.load.len(), rates.requests_per_second, rates.errors_per_second, rates.p50_us),
            (1, 500, 1, Some(50))
        );
        assert_eq!(Vec::from_iter(timeline.marks.iter().map(|mark| &*mark.says)), ["n1 leads a"]);
        let missing = |node: &str, now_ms| timeline.samples_missing(&NodeName::new(node), now_ms);
        assert_eq!([missing("n1", NOW_MS), missing("n1", NOW_MS + 28_000), missing("n3", NOW_MS)], [0, 3, SAMPLES_MAX]);

        timeline.merge(&Insights::new(), NOW_MS + KEPT_MS);
        assert!(timeline.load.is_empty() && timeline.nodes.is_empty() && timeline.marks.is_empty());
    }
}

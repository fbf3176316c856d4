//! What `pontoon verify` prints, as text and as JSON.

use serde::Serialize;

use super::compare::Difference;
use crate::protocol::reports::verification::Verdict;
use crate::topology::{LogIndex, NodeName, ShardName, Term};

/// `pontoon verify --json`.
#[derive(Debug, Serialize)]
pub struct Report {
    /// The worst verdict of any shard.
    pub verdict: Verdict,
    pub elapsed_ms: u64,
    /// The shards by id.
    pub shards: Vec<ShardOutcome>,
}

/// The result of comparing one shard's replicas.
#[derive(Clone, Debug, Serialize)]
pub struct ShardOutcome {
    pub name: ShardName,
    pub verdict: Verdict,
    /// The position of the log at which they were compared.
    pub index: Option<LogIndex>,
    /// The term of that entry.
    pub term: Option<Term>,
    /// Slots compared.
    pub slots: usize,
    /// Keys in them.
    pub keys: u64,
    pub replicas: Vec<ReplicaOutcome>,
    /// The number of differing slots. If there are many, only some are compared key by key.
    pub differing_slots: usize,
    pub differences: Vec<Difference>,
}

/// Whether a replica could be compared.
#[derive(Clone, Debug, Serialize)]
pub struct ReplicaOutcome {
    pub node: NodeName,
    /// Why it could not be compared, or not in full.
    pub problem: Option<String>,
}

impl Report {
    pub fn of(shards: Vec<ShardOutcome>, elapsed_ms: u64) -> Self {
        let any = |verdict| shards.iter().any(|shard| shard.verdict == verdict);
        let verdict = if any(Verdict::Different) {
            Verdict::Different
        } else if any(Verdict::Incomplete) {
            Verdict::Incomplete
        } else {
            Verdict::Identical
        };
        Self { verdict, elapsed_ms, shards }
    }

    pub fn text(&self) -> String {
        let mut out = String::new();
        self.shards.iter().for_each(|shard| shard.write(&mut out));
        let sum = match self.verdict {
            Verdict::Identical => "all replicas are identical",
            Verdict::Different => "the replicas differ",
            Verdict::Incomplete => "no difference was found, and not all replicas could be compared",
        };
        out += &format!("{sum} ({} ms)\n", self.elapsed_ms);
        out
    }
}

impl ShardOutcome {
    fn write(&self, out: &mut String) {
        let word = match self.verdict {
            Verdict::Identical => "identical",
            Verdict::Different => "DIFFERENT",
            Verdict::Incomplete => "incomplete",
        };
        let index = self.index.map_or_else(String::new, |index| format!(" at index {index}"));
        let nodes: Vec<&str> =
            self.replicas.iter().filter(|r| r.problem.is_none()).map(|replica| replica.node.as_str()).collect();
        let on = if nodes.is_empty() { "nowhere".to_owned() } else { format!("on {}", nodes.join(", ")) };
        *out += &format!("shard {}: {word}{index} {on}: {} slots, {} keys\n", self.name, self.slots, self.keys);
        for replica in &self.replicas {
            if let Some(problem) = &replica.problem {
                *out += &format!("  {}: {problem}\n", replica.node);
            }
        }
        self.differences.iter().for_each(|difference| difference.write(out));
        if self.differing_slots > 0 {
            *out += &format!("  {} slots differ\n", self.differing_slots);
        }
    }
}

impl Difference {
    fn write(&self, out: &mut String) {
        let place = match (self.slot, &self.key) {
            (Some(slot), Some(key)) => format!("slot {slot}, key \"{key}\""),
            (Some(slot), None) => format!("slot {slot}"),
            (None, _) => "outside of the slots".to_owned(),
        };
        *out += &format!("  {place}: {}\n", self.what.join(", "));
        for replica in &self.replicas {
            *out += &format!("    {}: {}\n", replica.node, replica.has);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::compare::ReplicaValue;
    use super::*;
    use crate::topology::Slot;

    fn shard(verdict: Verdict, problem: Option<&str>, differences: Vec<Difference>) -> ShardOutcome {
        let node = |name, problem: Option<&str>| ReplicaOutcome {
            node: NodeName::new(name),
            problem: problem.map(str::to_owned),
        };
        ShardOutcome {
            name: ShardName::new("a"),
            verdict,
            index: Some(LogIndex(7)),
            term: Some(Term(2)),
            slots: 16384,
            keys: 3,
            replicas: vec![node("n1", None), node("n2", problem)],
            differing_slots: usize::from(verdict == Verdict::Different),
            differences,
        }
    }

    fn difference() -> Difference {
        let seen = |name, has: &str| ReplicaValue { node: NodeName::new(name), has: has.to_owned() };
        Difference {
            slot: Slot::new(9),
            key: Some("k\\x00".to_owned()),
            what: vec!["presence"],
            replicas: vec![seen("n1", "string 00, version 5"), seen("n2", "absent")],
        }
    }

    #[test]
    fn differences_weigh_more_than_replicas_that_could_not_be_asked() {
        use Verdict::{Different, Identical, Incomplete};
        for (verdicts, worst) in [
            (vec![Identical, Identical], Identical),
            (vec![Identical, Incomplete], Incomplete),
            (vec![Different, Incomplete], Different),
            (vec![], Identical),
        ] {
            let shards = verdicts.into_iter().map(|verdict| shard(verdict, None, vec![])).collect();
            assert_eq!(Report::of(shards, 0).verdict, worst);
        }
    }

    #[test]
    fn a_report_names_what_differs_and_what_could_not_be_asked() {
        let shards = vec![
            shard(Verdict::Different, None, vec![difference()]),
            shard(Verdict::Incomplete, Some("connection refused"), vec![]),
        ];
        let report = Report::of(shards, 12);
        let expected = "\
shard a: DIFFERENT at index 7 on n1, n2: 16384 slots, 3 keys
  slot 9, key \"k\\x00\": presence
    n1: string 00, version 5
    n2: absent
  1 slots differ
shard a: incomplete at index 7 on n1: 16384 slots, 3 keys
  n2: connection refused
the replicas differ (12 ms)
";
        assert_eq!(report.text(), expected);
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!((&json["verdict"], &json["shards"][0]["differences"][0]["slot"]), (&"different".into(), &9.into()));
    }
}

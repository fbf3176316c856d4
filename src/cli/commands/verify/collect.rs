//! Collects the digests of one shard's replicas at the same log position.
//!
//! The leader logs a mark, and each replica retains a snapshot of its state when it applies that entry, so writes continue meanwhile. If a
//! replica skips the mark (by installing a snapshot or restarting), the comparison starts over with a new mark. At the deadline, replicas
//! that have not responded are reported with the reason.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::compare::{FromNode, difference_of_digests, differences_of_slot, differences_of_states, differing_slots};
use super::deadline::Deadline;
use super::report::{ReplicaOutcome, ShardOutcome};
use crate::cluster::client::operator::{Operator, OperatorError, STORE_TIMEOUT, Target};
use crate::net::{Clock, Entropy, Moment, concurrently};
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::protocol::internal::export::ExportRequest;
use crate::protocol::reports::verification::{MarkDigests, MarkId, MarkPlace, SlotKeys, StateDigest, Verdict};
use crate::topology::{NodeName, ShardId, ShardName, Slot};

/// The polling and retry interval.
pub const ASK_INTERVAL: Duration = Duration::from_millis(25);
/// How long to retry an unreachable node.
pub const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of differing slots that are compared key by key.
const SLOTS_EXAMINED_MAX: usize = 32;
/// With `disk`, the keys of a slot may not fit in memory. A slot with more than this many is not compared key by key.
const COLD_KEYS_LISTED_MAX: usize = 100_000;
/// How often replicas are told to retain their snapshots, which otherwise expire after a minute.
const KEEP_INTERVAL: Duration = Duration::from_secs(10);
/// The other replicas' progress renews the deadline, so a replica that keeps skipping marks needs a limit of its own.
const MARKS_IN_OVERTIME_MAX: u32 = 3;

/// A shard to verify.
#[derive(Clone, Debug)]
pub struct Subject {
    pub shard: ShardId,
    pub name: ShardName,
    pub targets: Vec<Target>,
}

/// The context for querying replicas.
#[derive(Clone)]
pub struct Verifier {
    pub operator: Operator,
    pub clock: Clock,
    /// Generates mark IDs.
    pub entropy: Entropy,
    pub deadline: Deadline,
    /// Whether the cluster keeps data on disk.
    pub has_disk: bool,
}

/// A replica's final response for a mark.
enum MarkReply {
    Ready(Box<StateDigest>),
    Passed,
    Problem(String),
}

impl Verifier {
    pub async fn verify(&self, subject: &Subject) -> ShardOutcome {
        let mut marks_in_overtime = 0;
        loop {
            let (id, place) = match self.log_mark(subject).await {
                Ok(marked) => marked,
                Err(reason) => return unverified(subject, &reason),
            };
            marks_in_overtime += u32::from(self.deadline.is_in_overtime());
            let compare = async {
                let said = self.ask_replicas(subject, id, place).await;
                let passed = said.iter().any(|(_, said)| matches!(said, MarkReply::Passed));
                let retries = passed && self.left() > ASK_INTERVAL && marks_in_overtime < MARKS_IN_OVERTIME_MAX;
                if retries { None } else { Some(self.judge(subject, id, place, said).await) }
            };
            let outcome = tokio::select! {
                outcome = compare => outcome,
                never = self.keep(subject, id) => match never {},
            };
            self.end(subject, id, outcome.as_ref().map_or(Verdict::Incomplete, |it| it.verdict)).await;
            match outcome {
                Some(outcome) => return outcome,
                None => sleep(ASK_INTERVAL).await,
            }
        }
    }

    fn left(&self) -> Duration {
        self.deadline.left()
    }

    /// Makes the replicas that have finished retain their snapshots while the others are still reading.
    async fn keep(&self, subject: &Subject, id: MarkId) -> Infallible {
        let request = ControlRequest::Export { id, question: ExportRequest::Keep(vec![subject.shard]) };
        loop {
            sleep(KEEP_INTERVAL).await;
            self.operator.ask_all(&subject.targets, &request).await;
        }
    }

    /// Asks the current leader to log a mark.
    async fn log_mark(&self, subject: &Subject) -> Result<(MarkId, MarkPlace), String> {
        let mut last = "it took too long".to_owned();
        while !self.left().is_zero() {
            // Never reuse an ID: an attempt with an unknown outcome may be in the log.
            let id = MarkId(self.entropy.next());
            let request = ControlRequest::Mark { shard: subject.shard, id };
            match self.deadline.run(self.operator.ask_leader(&subject.targets, &request)).await {
                Some(Ok(ControlReply::Marked(place))) => return Ok((id, place)),
                Some(Ok(_)) => last = "the leader sent an unexpected response".to_owned(),
                Some(Err(OperatorError::NoLeader(reason))) => last = reason,
                Some(Err(error)) => last = error.to_string(),
                None => break,
            }
            sleep(ASK_INTERVAL.min(self.left())).await;
        }
        Err(last)
    }

    async fn ask_replicas(&self, subject: &Subject, id: MarkId, place: MarkPlace) -> Vec<(Target, MarkReply)> {
        let ask = |target: Target| {
            let (this, shard) = (self.clone(), subject.shard);
            async move {
                let said = this.ask_replica(&target, shard, id, place).await;
                (target, said)
            }
        };
        concurrently(subject.targets.iter().cloned().map(ask).collect()).await
    }

    /// Polls one replica until it reaches the mark.
    async fn ask_replica(&self, target: &Target, shard: ShardId, id: MarkId, place: MarkPlace) -> MarkReply {
        let request = ControlRequest::Digests { shard, id, index: place.index };
        let mut heard = self.clock.now();
        let mut problem = String::new();
        while !self.left().is_zero() {
            match self.deadline.run(self.ask_while_pending(target, &request, &mut problem, &mut heard)).await {
                Some(Ok(said)) => return said,
                Some(Err(OperatorError::Unreachable { reason, .. })) => problem = reason,
                Some(Err(error)) => return MarkReply::Problem(error.reason().to_owned()),
                None => break,
            }
            if self.clock.now().since(heard) > UNREACHABLE_TIMEOUT {
                break;
            }
            sleep(ASK_INTERVAL).await;
        }
        MarkReply::Problem(problem)
    }

    async fn ask_while_pending(
        &self,
        target: &Target,
        request: &ControlRequest,
        problem: &mut String,
        heard: &mut Moment,
    ) -> Result<MarkReply, OperatorError> {
        let (mut connection, mut known_reads) = (self.operator.connect(target).await?, 0);
        loop {
            match connection.ask(request).await? {
                ControlReply::Digests(MarkDigests::Ready(state)) => return Ok(MarkReply::Ready(state)),
                ControlReply::Digests(MarkDigests::Passed) => return Ok(MarkReply::Passed),
                ControlReply::Digests(MarkDigests::Pending { applied, reads }) => {
                    if std::mem::replace(&mut known_reads, reads) != reads {
                        self.deadline.renew();
                    }
                    *heard = self.clock.now();
                    *problem = format!("it did not finish in time; it had applied index {applied}");
                }
                _ => return Err(target.refused("unexpected response")),
            }
            sleep(ASK_INTERVAL).await;
        }
    }

    async fn judge(
        &self,
        subject: &Subject,
        id: MarkId,
        place: MarkPlace,
        said: Vec<(Target, MarkReply)>,
    ) -> ShardOutcome {
        let (mut replicas, mut reports): (Vec<ReplicaOutcome>, Vec<FromNode<StateDigest>>) = (Vec::new(), Vec::new());
        for (target, said) in said {
            let node = target.node;
            let problem = match said {
                MarkReply::Ready(state) => {
                    reports.push((node.clone(), *state));
                    None
                }
                MarkReply::Passed => Some("it keeps skipping the marks".to_owned()),
                MarkReply::Problem(problem) => Some(problem),
            };
            replicas.push(ReplicaOutcome { node, problem });
        }
        let slots = differing_slots(&reports);
        let mut differences = differences_of_states(&reports);
        for slot in slots.iter().take(SLOTS_EXAMINED_MAX) {
            match self.keys_of(subject, id, *slot, &reports).await {
                Ok(keys) => differences.extend(differences_of_slot(*slot, &keys)),
                Err(error) => {
                    tracing::warn!("the keys of slot {slot} could not be compared: {error}");
                    differences.push(difference_of_digests(*slot, &reports));
                }
            }
        }
        let unseen = slots.iter().skip(SLOTS_EXAMINED_MAX);
        differences.extend(unseen.map(|slot| difference_of_digests(*slot, &reports)));
        let complete = replicas.iter().all(|replica| replica.problem.is_none());
        let verdict = match (slots.is_empty() && differences.is_empty(), complete) {
            (false, _) => Verdict::Different,
            (true, true) => Verdict::Identical,
            (true, false) => Verdict::Incomplete,
        };
        ShardOutcome {
            name: subject.name.clone(),
            verdict,
            index: Some(place.index),
            term: Some(place.term),
            slots: reports.first().map_or(0, |(_, state)| state.slots.len()),
            keys: reports.first().map_or(0, |(_, state)| state.keys),
            replicas,
            differing_slots: slots.len(),
            differences,
        }
    }

    /// Lists the keys of a slot on every replica that reported a digest.
    async fn keys_of(
        &self,
        subject: &Subject,
        id: MarkId,
        slot: Slot,
        reports: &[FromNode<StateDigest>],
    ) -> Result<Vec<FromNode<Option<SlotKeys>>>, String> {
        let mut found = Vec::new();
        for target in subject.targets.iter().filter(|target| reports.iter().any(|(node, _)| *node == target.node)) {
            let listed = self.deadline.run(self.list(target, subject.shard, id, slot)).await;
            let listed = listed.ok_or_else(|| "it took too long".to_owned())?;
            found.push((target.node.clone(), listed.map_err(|error| error.to_string())?));
        }
        Ok(found)
    }

    async fn list(
        &self,
        target: &Target,
        shard: ShardId,
        id: MarkId,
        slot: Slot,
    ) -> Result<Option<SlotKeys>, OperatorError> {
        let mut connection = self.operator.connect(target).await?;
        if self.has_disk {
            connection.set_timeout(STORE_TIMEOUT);
        }
        let (mut whole, mut next) = (SlotKeys::default(), Some(0));
        while let Some(from) = next {
            let request = ControlRequest::SlotKeys { shard, id, slot, from };
            let ControlReply::SlotKeys(page) = connection.ask(&request).await? else {
                return Err(target.refused("unexpected response"));
            };
            let Some(page) = page else { return Ok(None) };
            next = page.next;
            let mut keys = std::mem::take(&mut whole.keys);
            keys.extend(page.keys);
            whole = SlotKeys { keys, next: None, ..page };
            if self.has_disk {
                self.deadline.renew();
                if whole.keys.len() > COLD_KEYS_LISTED_MAX {
                    return Err(target.refused("the slot has too many keys"));
                }
            }
        }
        Ok(Some(whole))
    }

    /// Tells the replicas to release their retained state. A node that misses this request releases it by itself.
    async fn end(&self, subject: &Subject, id: MarkId, verdict: Verdict) {
        let request = ControlRequest::EndVerification { shard: subject.shard, id, verdict };
        let _ = timeout(UNREACHABLE_TIMEOUT, self.operator.ask_all(&subject.targets, &request)).await;
    }
}

fn unverified(subject: &Subject, reason: &str) -> ShardOutcome {
    let problem = |node: &NodeName| ReplicaOutcome {
        node: node.clone(),
        problem: Some(format!("no mark could be logged: {reason}")),
    };
    ShardOutcome {
        name: subject.name.clone(),
        verdict: Verdict::Incomplete,
        index: None,
        term: None,
        slots: 0,
        keys: 0,
        replicas: subject.targets.iter().map(|target| problem(&target.node)).collect(),
        differing_slots: 0,
        differences: Vec::new(),
    }
}

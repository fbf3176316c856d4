//! Preflight checks: before the catalog's leader proposes a new `shards.toml`, it checks that the nodes which the change needs respond.
//!
//! The catalog's state machine decides only by the catalog's content, which does not say whether a node is dead. So the proposer checks
//! that here. A blocked file is not rejected permanently: its sender retries (`cluster::reload::proposal`), and the file is accepted once
//! the node is up. The safety of a membership change does not depend on this, but on the groups' own rules (`consensus::next_step`). The
//! checks avoid changes that would stall halfway, or that the data does not allow (`cluster::client::feasibility`, `write_pause`).
//!
//! Every process proposes its file, and all have the same one. So each text is checked once, and all concurrent proposers get that result.
//! `pontoon plan` runs the same checks as a dry run ([`foresee`]).

mod databases;
mod indexes;
mod needs;
mod write_pause;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::{answer, registration};
use crate::cluster::client::feasibility::{Feasibility, Transition, reports_in};
use crate::cluster::client::operator::Target;
use crate::cluster::reload::config_file::check_edit;
use crate::cluster::security::TlsSurvey;
use crate::net::{Moment, spawn_local};
use crate::node::answers::Ticket;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::protocol::internal::control::{ControlReply, ControlRequest, Hindrance, NodeReport, ReplicaReport};
use crate::protocol::internal::frame::RefusalReason;
use crate::topology::compact::CollectMap;
use crate::topology::config::{AccessConfig, CATALOG_NAME};
use crate::topology::history::LAST_PRICED;
use crate::topology::placement::FirstMembers;
use crate::topology::{
    Catalog, CatalogCommand, CatalogOutcome, Level, NodeName, Revision, ShardName, ShardsConfig, ShardsFile,
};
use needs::{Found, FoundNodes, Needs};
use write_pause::WritePause;

/// Maximum number of files checked concurrently. Further proposers are told to retry.
const CHECKS_MAX: usize = 16;
/// How long a node may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a blocked result is cached. Shorter than any proposer's retry interval.
const FRESH: Duration = Duration::from_millis(500);

/// A file that is being checked.
struct Inquiry {
    text: String,
    needs: Needs,
    askers: Vec<Asker>,
    is_begun: bool,
}

/// A requester that waits for the result of a check.
struct Asker {
    ticket: Ticket,
    /// The origin of its file. `None` for a dry run.
    origin: Option<String>,
}

/// A blocked file, and the response for its proposers.
struct Waits {
    text: String,
    since: Moment,
    outcome: CatalogOutcome,
}

/// The checks in progress, and the last blocked file.
#[derive(Default)]
pub struct Preflight {
    inquiries: Vec<Inquiry>,
    waits: Option<Waits>,
    write_pause: Rc<WritePause>,
}

impl Preflight {
    /// Starts the task that runs for as long as the node does.
    pub fn start(&self, shared: SharedNode) {
        spawn_local(Rc::clone(&self.write_pause).end_abandoned(shared));
    }

    /// The cached result, if this file was found to be blocked a moment ago.
    fn fresh(&self, text: &str, now: Moment) -> Option<CatalogOutcome> {
        let waits = self.waits.as_ref().filter(|waits| waits.text == text && now.since(waits.since) < FRESH)?;
        Some(waits.outcome.clone())
    }

    /// The nodes that have not answered the check of this text.
    fn silent(&self, text: &str, answers: &FoundNodes) -> BTreeSet<NodeName> {
        self.inquiry(text).map(|inquiry| inquiry.needs.silent(answers).into_keys().collect()).unwrap_or_default()
    }

    fn inquiry(&self, text: &str) -> Option<&Inquiry> {
        self.inquiries.iter().find(|inquiry| inquiry.text == text)
    }

    /// Joins a running check of the same text. Returns the asker if there is none.
    fn join(&mut self, text: &str, asker: Asker) -> Option<Asker> {
        match self.inquiries.iter_mut().find(|inquiry| inquiry.text == text) {
            Some(inquiry) => inquiry.askers.push(asker),
            None => return Some(asker),
        }
        None
    }
}

/// Handles a proposed file.
pub fn handle_proposal(preflight: &mut Preflight, node: &mut Node, ticket: Ticket, text: String, origin: String) {
    if let Some(outcome) = preflight.fresh(&text, node.now()) {
        return answer(node, ticket, &ControlReply::Decided(outcome));
    }
    if let Some(reason) = unfit(node, &text) {
        return refuse(node, &[ticket], reason);
    }
    if let Some((text, asker)) = inquire(preflight, node, text, Asker { ticket, origin: Some(origin) }) {
        // The catalog decides on a file that needs no nodes, or that it will reject.
        propose(node, &[ticket], (text, FirstMembers::new()), None, asker.origin.unwrap_or_default());
    }
}

/// Why a valid file cannot be the next edit, if it cannot. Processes that start with the file still propose it.
fn unfit(node: &Node, text: &str) -> Option<String> {
    let config = ShardsConfig::parse(text, "shards.toml").ok()?;
    let accepted = node.supervisor().catalog().map_or(0, |catalog| catalog.version);
    let file = Some(config).filter(|config| config.version > accepted).map(ShardsFile::from)?;
    check_edit(&file, "shards.toml").err().map(|error| error.to_string())
}

/// Handles a dry run, which reports what would block a file.
pub fn foresee(preflight: &mut Preflight, node: &mut Node, ticket: Ticket, text: &str) {
    let Some(replica) = node.supervisor().catalog_replica() else {
        let member = registration::first_member(node);
        return super::refuse(node, ticket, RefusalReason::NoReplica, member);
    };
    if !replica.group().leads_surely() {
        let leader = replica.group().leader();
        return super::refuse(node, ticket, RefusalReason::NotLeader, leader);
    }
    if inquire(preflight, node, text.to_owned(), Asker { ticket, origin: None }).is_some() {
        answer(node, ticket, &ControlReply::Foreseen(Vec::new()));
    }
}

/// Queues a check of a file, or joins a running one. Returns the text and the asker if no node needs to be probed.
fn inquire(preflight: &mut Preflight, node: &mut Node, text: String, asker: Asker) -> Option<(String, Asker)> {
    let asker = preflight.join(&text, asker)?;
    let Some(needs) = needs(node, &text, None).filter(|needs| !needs.is_empty()) else {
        return Some((text, asker));
    };
    if preflight.inquiries.len() >= CHECKS_MAX {
        super::refuse(node, asker.ticket, RefusalReason::Busy, None);
        return None;
    }
    preflight.inquiries.push(Inquiry { text, needs, askers: vec![asker], is_begun: false });
    node.wake();
    None
}

/// The catalog, if this node leads it.
fn led_catalog(node: &Node) -> Option<&Catalog> {
    let leads = node.supervisor().catalog_replica().is_some_and(|replica| replica.group().leads_surely());
    if leads { node.supervisor().catalog().map(|catalog| &**catalog) } else { None }
}

/// What the file needs. `None` if this node does not lead the catalog, or if the catalog would reject the file.
/// New automatic shards are placed by count alone, until the nodes' reports have yielded their `first_members`.
fn needs(node: &Node, text: &str, first_members: Option<FirstMembers>) -> Option<Needs> {
    let config = ShardsConfig::parse(text, "shards.toml").ok()?;
    let catalog = led_catalog(node)?;
    let first_members = first_members.unwrap_or_else(|| catalog.first_members_by_count(&config));
    let after = catalog.after_placing(&config, &first_members)?;
    let mut needs = Needs::of(catalog, &after);
    if !first_members.is_empty() {
        needs.asked.extend(config.nodes.iter().map(|node| (node.name.clone(), node.addr.to_string())));
    }
    needs.first_members = first_members;
    needs.checks_data = Transition { file: &config, before: catalog, after: &after }.needs_check();
    if config.catalog_nodes.is_none() {
        needs.let_catalog_grow(catalog, &after);
    }
    Some(needs)
}

/// Starts the queued checks.
pub fn start_checks(preflight: &Rc<RefCell<Preflight>>, node: &Node, shared: &SharedNode) {
    for inquiry in &mut preflight.borrow_mut().inquiries {
        if std::mem::replace(&mut inquiry.is_begun, true) {
            continue;
        }
        // Probe each address separately, because a node whose address changes must respond at the right one.
        let asked = inquiry.needs.asked.iter();
        let targets: Vec<Target> = asked.map(|(name, addr)| Target::at(name.clone(), addr.clone())).collect();
        let (text, hidden, access) = (inquiry.text.clone(), inquiry.needs.hidden.clone(), inquiry.needs.access);
        let checks_data = inquiry.needs.checks_data;
        let ends_search = inquiry.needs.ends_search;
        let counted =
            if hidden.is_empty() && ends_search.is_none() && !checks_data { Vec::new() } else { node.targets() };
        let (operator, shared, preflight) = (node.operator(), Rc::clone(shared), Rc::clone(preflight));
        spawn_local(async move {
            let (answers, reports, shut_out) = tokio::join!(
                operator.ask_all_within(&targets, &ControlRequest::Identify, RESPONSE_TIMEOUT),
                operator.ask_all_within(&counted, &ControlRequest::Status, RESPONSE_TIMEOUT),
                access_hindrances(&shared, &text, access),
            );
            let reports = reports_in(reports);
            let replicas: Vec<_> = reports.iter().flat_map(|report| report.replicas.clone()).collect();
            let known = shared.borrow().supervisor().catalog().cloned();
            let found = targets.into_iter().zip(answers);
            let found = found.map(|(target, answer)| ((target.node, target.addr), Found::of(known.as_deref(), answer)));
            let answers: FoundNodes = found.collect_map();
            let silent = preflight.borrow().silent(&text, &answers);
            let assessed = if checks_data { assess(&shared, &text, reports, &silent).await } else { None };
            let (first_members, feasibility) = assessed.unzip();
            let feasibility: Feasibility = feasibility.unwrap_or_default();
            let mut hindrances =
                review(&mut preflight.borrow_mut(), &shared.borrow(), &text, first_members, &answers, &replicas);
            hindrances.extend(shut_out);
            let is_proposed = |inquiry: &Inquiry| inquiry.askers.iter().any(|asker| asker.origin.is_some());
            let is_acceptable =
                hindrances.is_empty() && feasibility.refusal.is_none() && feasibility.hindrances.is_empty();
            let mut drained_at = None;
            if !hidden.is_empty() && is_acceptable && preflight.borrow().inquiry(&text).is_some_and(is_proposed) {
                let write_pause = Rc::clone(&preflight.borrow().write_pause);
                match write_pause.drain(&shared, hidden.iter().map(|database| database.number()).collect()).await {
                    Ok(revision) => drained_at = Some(revision),
                    Err(hindrance) => hindrances.push(hindrance),
                }
            }
            let (node, preflight) = (&mut *shared.borrow_mut(), &mut *preflight.borrow_mut());
            if let Some(at) = preflight.inquiries.iter().position(|inquiry| inquiry.text == text) {
                let inquiry = preflight.inquiries.swap_remove(at);
                decide(preflight, node, inquiry, &hindrances, feasibility, drained_at);
            }
            node.wake();
        });
    }
}

/// Updates the needs of a file with the nodes that were chosen for its new shards, and returns what blocks it.
fn review(
    preflight: &mut Preflight,
    node: &Node,
    text: &str,
    first_members: Option<FirstMembers>,
    answers: &FoundNodes,
    replicas: &[ReplicaReport],
) -> Vec<Hindrance> {
    let Some(inquiry) = preflight.inquiries.iter_mut().find(|inquiry| inquiry.text == text) else { return Vec::new() };
    if !inquiry.needs.first_members.is_empty()
        && let Some(placed) = needs(node, text, first_members)
    {
        inquiry.needs = placed;
    }
    let mut hindrances = inquiry.needs.hindrances(answers);
    if let Some(catalog) = node.supervisor().catalog() {
        hindrances.extend(databases::hindrances(catalog, &inquiry.needs.hidden, replicas));
        hindrances.extend(inquiry.needs.ends_search.and_then(|setting| indexes::hindrance(catalog, setting, replicas)));
    }
    hindrances
}

/// Where the edit's new shards go, and whether the cluster's data allows it. `None` if the catalog would reject it by now.
async fn assess(
    shared: &SharedNode,
    text: &str,
    mut reports: Vec<NodeReport>,
    silent: &BTreeSet<NodeName>,
) -> Option<(FirstMembers, Feasibility)> {
    let file = ShardsConfig::parse(text, "shards.toml").ok()?;
    let before = shared.borrow().supervisor().catalog().cloned()?;
    let (operator, targets) = (shared.borrow().operator(), shared.borrow().targets());
    let trial = Transition { file: &file, before: &before, after: &before.after(&file)? };
    trial.complete(&operator, &mut reports).await;
    let (first_members, after) = trial.placed(&reports, silent)?;
    let transition = Transition { after: &after, ..trial };
    let usage = transition.usage(&operator, &targets, &reports).await;
    Some((first_members, transition.judge(&reports, &usage)))
}

/// The file's nodes, and their proxies, that a stricter `[access]` would lock out.
async fn access_hindrances(
    shared: &SharedNode,
    text: &str,
    access: Option<(AccessConfig, AccessConfig)>,
) -> Vec<Hindrance> {
    let Some((now, wanted)) = access else { return Vec::new() };
    let targets = Target::of_config(&ShardsConfig::parse(text, "shards.toml").expect("its needs were read from it"));
    let (operator, own) = (shared.borrow().operator(), shared.borrow().name().clone());
    let answers = operator.ask_all_within(&targets, &ControlRequest::Status, RESPONSE_TIMEOUT).await;
    let reports = targets.iter().zip(&answers).map(|(target, answer)| match answer {
        Ok(ControlReply::Status(report)) => (&target.node, Ok(&**report)),
        Ok(_) => (&target.node, Err("a response to a different request")),
        Err(error) => (&target.node, Err(error.reason())),
    });
    let hindrance = |reason| Hindrance { shard: ShardName::new(CATALOG_NAME), node: Some(own.clone()), reason };
    TlsSurvey::of(now, reports).hindrances(wanted).into_iter().map(hindrance).collect()
}

/// Answers all askers. A dry run gets only `hindrances`, because its sender checks the feasibility itself.
fn decide(
    preflight: &mut Preflight,
    node: &mut Node,
    inquiry: Inquiry,
    hindrances: &[Hindrance],
    feasibility: Feasibility,
    drained_at: Option<Revision>,
) {
    let (proposing, asking): (Vec<_>, Vec<_>) = inquiry.askers.into_iter().partition(|a| a.origin.is_some());
    for asker in asking {
        answer(node, asker.ticket, &ControlReply::Foreseen(hindrances.to_vec()));
    }
    let Some(origin) = proposing.first().and_then(|asker| asker.origin.clone()) else { return };
    let tickets: Vec<Ticket> = proposing.iter().map(|asker| asker.ticket).collect();
    if let Some(reason) = feasibility.refusal {
        return refuse(node, &tickets, reason);
    }
    let Some(hindrance) = hindrances.first().or(feasibility.hindrances.first()) else {
        return propose(node, &tickets, (inquiry.text, inquiry.needs.first_members), drained_at, origin);
    };
    let (reason, version) = (hindrance.to_string(), node.supervisor().catalog().map_or(0, |catalog| catalog.version));
    let outcome = CatalogOutcome::Unready { version, reason: reason.clone() };
    for asker in proposing {
        answer(node, asker.ticket, &ControlReply::Decided(outcome.clone()));
    }
    let (text, since) = (inquiry.text, node.now());
    let before = preflight.waits.replace(Waits { text, since, outcome: outcome.clone() });
    if before.is_none_or(|before| before.outcome != outcome) {
        tracing::warn!("a change to shards.toml is on hold: {reason}");
    }
}

/// Proposes a file to the catalog's log, on behalf of all its proposers.
fn propose(
    node: &mut Node,
    tickets: &[Ticket],
    (text, first_members): (String, FirstMembers),
    drained_at: Option<Revision>,
    origin: String,
) {
    if let Some(outcome) = lacking_level(node, &text) {
        let reply = ControlReply::Decided(outcome);
        return tickets.iter().for_each(|ticket| answer(node, *ticket, &reply));
    }
    let level = node.supervisor().catalog().map_or(Level::OLDEST, |catalog| catalog.level);
    registration::propose_all(
        node,
        tickets,
        &[CatalogCommand::ProposeConfig { text, origin, level, first_members, drained_at }],
    );
}

/// A file that needs a higher feature level waits for it. Other nodes than the leader redirect the proposal instead.
fn lacking_level(node: &Node, text: &str) -> Option<CatalogOutcome> {
    let catalog = led_catalog(node).filter(|catalog| catalog.level < Level::NEWEST)?;
    // Apply would judge the file by the rules of an old release.
    let reason = if catalog.level < LAST_PRICED {
        "the cluster's feature level is about to be raised".to_owned()
    } else {
        catalog.lacks_level_for(&ShardsConfig::parse(text, "shards.toml").ok()?)?
    };
    Some(CatalogOutcome::Unready { version: catalog.version, reason })
}

fn refuse(node: &mut Node, tickets: &[Ticket], reason: String) {
    let version = node.supervisor().catalog().map_or(0, |catalog| catalog.version);
    let reply = ControlReply::Decided(CatalogOutcome::Refused { version, reason });
    tickets.iter().for_each(|ticket| answer(node, *ticket, &reply));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hundred_who_propose_the_same_are_told_what_one_inquiry_found() {
        let asker = |number: u64| {
            let (connection, generation, shard) = (number as u32, 0, crate::topology::ShardId::CATALOG);
            let ticket = Ticket { connection, connection_generation: 0, id: number, client: 0, generation, shard };
            Asker { ticket, origin: Some("f".to_owned()) }
        };
        let mut preflight = Preflight::default();
        let first = preflight.join("a", asker(0)).expect("nobody has asked yet");
        let text = "a".to_owned();
        preflight.inquiries.push(Inquiry { text, needs: Needs::default(), askers: vec![first], is_begun: true });
        assert!((1..100).all(|number| preflight.join("a", asker(number)).is_none()));
        assert!(preflight.join("b", asker(100)).is_some(), "another file is another matter");
        assert_eq!(preflight.inquiries.iter().map(|inquiry| inquiry.askers.len()).collect::<Vec<_>>(), [100]);
        // Who comes a moment later is told the same.
        let (outcome, since) = (CatalogOutcome::Unready { version: 1, reason: "gone".to_owned() }, Moment::default());
        preflight.waits = Some(Waits { text: "a".to_owned(), since, outcome: outcome.clone() });
        assert_eq!(preflight.fresh("a", since + FRESH / 2), Some(outcome));
        assert_eq!((preflight.fresh("a", since + FRESH), preflight.fresh("b", since)), (None, None));
    }
}

//! Checks what workers observed of a job queue, a periodic task, a lock and a group with shares.
//!
//! All of these issue *grants*. A take, join, touch or beat gives its worker a resource from the reply until the worker
//! releases it or the requested lease expires, counted from when the request was sent. No two grants of one job, lane,
//! lock or share may overlap.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{NO_LAST_READ, Operation, Reply, Verdict, Violation, WRONG_FORM};

/// Of all leases, and of the periodic task.
pub const LEASE_MS: u64 = 1200;
pub const EVERY_MS: u64 = 400;

/// Where workers get something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    Jobs,
    /// A queue with one periodic task.
    Runs,
    Lock,
    /// A group with shares.
    Crew,
}

/// What a worker has got. The data of a job is its number; all else has zero there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    pub source: Source,
    pub job: u64,
    pub token: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Put(u64),
    /// Says the schedule, or the number of shares.
    Prepare(Source),
    /// `TASK.TAKE`, `GROUP.JOIN`.
    Take(Source),
    /// `TASK.TOUCH`, `GROUP.BEAT`.
    Prolong(Claim),
    /// `TASK.ACK`.
    Finish(Claim),
    /// `TASK.FAIL`, `TASK.RELEASE`, `GROUP.LEAVE`.
    GiveBack(Claim),
    /// `TASK.GET` of all that was put, when the workers have stopped.
    Look(Source),
}

/// How far the clocks of a run can be trusted.
#[derive(Clone, Copy, Debug)]
pub struct Trust {
    /// How much too early a lease may end.
    pub early_us: u64,
    /// How far dates may be off; none: clocks were set.
    pub dates_off_us: Option<u64>,
}

/// The lane of a job, if it has one.
pub fn lane_of(job: u64) -> Option<u64> {
    Some(job % 5).filter(|lane| *lane < 3).map(|lane| lane.min(1))
}

/// A claim as a take has told it.
#[derive(Clone, Debug)]
pub struct Taken {
    pub claim: Claim,
    /// Of a task.
    pub id: Reply,
    pub due_ms: u64,
}

/// What the reply to a take gives; none: it is no such reply.
pub fn taken(source: Source, reply: &Reply) -> Option<Vec<Taken>> {
    let task = |row: &Reply| {
        let [_, id, token, data, _, due] = row.list()? else { return None };
        let claim = Claim { source, job: data.value()?, token: token.value()? };
        Some(Taken { claim, id: id.clone(), due_ms: due.value()? })
    };
    match (source, reply) {
        (Source::Jobs | Source::Runs, _) => reply.list()?.iter().map(task).collect(),
        (_, Reply::Nil) => Some(Vec::new()),
        _ => Some(vec![Taken { claim: Claim { source, job: 0, token: reply.value()? }, id: Reply::Nil, due_ms: 0 }]),
    }
}

/// Whether a reply says that a token counts.
pub fn counts(reply: &Reply) -> bool {
    !matches!(reply, Reply::Nil | Reply::Number(0))
}

type Step = Operation<Work>;

/// All requests made with one token.
struct Tenure<'a> {
    taken: Taken,
    take: &'a Step,
    /// In the order of time.
    answers: Vec<&'a Step>,
}

/// What only one worker may have at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Exclusive {
    Job(u64),
    Lane(u64),
    Run,
    Lock,
    Share(u64),
}

struct Grant<'a> {
    claim: Claim,
    step: &'a Step,
    until_us: u64,
}

impl<'a> Tenure<'a> {
    fn finishes(&self) -> impl Iterator<Item = &'a Step> {
        self.answers.iter().copied().filter(|step| matches!(step.action, Work::Finish(_)))
    }

    fn finish(&self) -> Option<&'a Step> {
        self.finishes().find(|step| step.reply().is_some_and(counts))
    }

    fn may_be_finished(&self) -> bool {
        self.finishes().any(|step| !step.is_refused() && step.reply().is_none_or(counts))
    }

    fn grants(&self, trust: Trust) -> impl Iterator<Item = Grant<'a>> {
        let is_prolong = |step: &&Step| matches!(step.action, Work::Prolong(_));
        let given_up_us = self.answers.iter().find(|step| !is_prolong(step)).map_or(u64::MAX, |step| step.start);
        let prolongs = self.answers.iter().copied().filter(is_prolong).filter(|step| step.reply().is_some_and(counts));
        std::iter::once(self.take).chain(prolongs).map(move |step| Grant {
            claim: self.taken.claim,
            step,
            until_us: (step.start + LEASE_MS * 1000).saturating_sub(trust.early_us).min(given_up_us),
        })
    }
}

/// Judges the steps of all workers.
pub fn check(history: &[Step], trust: Trust) -> Verdict {
    let tenures = tenures(history)?;
    check_grants(&tenures, trust)?;
    check_tokens(&tenures, trust)?;
    check_jobs(history, &tenures)?;
    check_runs(history, &tenures, trust)
}

/// By source, job and token.
fn tenures(history: &[Step]) -> Result<Vec<Tenure<'_>>, Violation> {
    let mut tenures = BTreeMap::new();
    for take in history {
        let (Work::Take(source), Some(reply)) = (take.action, take.reply()) else { continue };
        for taken in taken(source, reply).ok_or_else(|| Violation::of(WRONG_FORM, &[take]))? {
            if let Some(other) = tenures.insert(taken.claim, Tenure { taken, take, answers: Vec::new() }) {
                return Err(Violation::of("a token was given twice", &[other.take, take]));
            }
        }
    }
    for step in history {
        if let Work::Prolong(claim) | Work::Finish(claim) | Work::GiveBack(claim) = step.action {
            tenures.get_mut(&claim).ok_or_else(|| Violation::of("nobody got this token", &[step]))?.answers.push(step);
        }
    }
    tenures.values_mut().for_each(|tenure| tenure.answers.sort_by_key(|step| step.start));
    Ok(tenures.into_values().collect())
}

/// Of a beat that was answered.
fn shares_of(step: &Step) -> Option<Vec<u64>> {
    step.reply()?.list()?.get(1)?.values()
}

fn check_grants(tenures: &[Tenure<'_>], trust: Trust) -> Verdict {
    let mut all: BTreeMap<Exclusive, Vec<Grant<'_>>> = BTreeMap::new();
    for (tenure, grant) in tenures.iter().flat_map(|tenure| tenure.grants(trust).map(move |grant| (tenure, grant))) {
        let what = match grant.claim.source {
            Source::Jobs => lane_of(grant.claim.job).map_or(Exclusive::Job(grant.claim.job), Exclusive::Lane),
            Source::Runs => Exclusive::Run,
            Source::Lock => Exclusive::Lock,
            Source::Crew => {
                for share in shares_of(grant.step).unwrap_or_default() {
                    let mut later = tenure.answers.iter().filter(|step| step.start > grant.step.start);
                    let stop = later.find(|step| shares_of(step).is_some_and(|shares| !shares.contains(&share)));
                    let until_us = stop.map_or(grant.until_us, |stop| stop.end.min(grant.until_us));
                    all.entry(Exclusive::Share(share)).or_default().push(Grant { until_us, ..grant });
                }
                continue;
            }
        };
        all.entry(what).or_default().push(grant);
    }
    for (what, grants) in &all {
        for (one, next) in grants.iter().flat_map(|one| grants.iter().map(move |next| (one, next))) {
            let are_takes = [one, next].iter().all(|grant| matches!(grant.step.action, Work::Take(_)));
            // Else `next` may have come and gone before.
            let is_first = one.step.end < next.until_us || are_takes && one.claim.token <= next.claim.token;
            if one.claim != next.claim && is_first && next.step.end < one.until_us {
                return Err(Violation::of("two workers had the same at a time", &[one.step, next.step])
                    .and(format!("{what:?}, which the first had until {} us", one.until_us)));
            }
        }
    }
    Ok(())
}

fn check_tokens(tenures: &[Tenure<'_>], trust: Trust) -> Verdict {
    let subject = |tenure: &Tenure<'_>| (tenure.taken.claim.source, tenure.taken.claim.job);
    for (at, tenure) in tenures.iter().enumerate() {
        let is_refusal = |step: &&&Step| step.reply().is_some_and(|reply| !counts(reply));
        for grant in tenure.grants(trust) {
            // The first answer that gives it up is what ends a grant.
            let lease_end_us = (grant.step.start + LEASE_MS * 1000).saturating_sub(trust.early_us);
            let mut within =
                tenure.answers.iter().filter(|step| step.start <= grant.until_us && step.end < lease_end_us);
            if let Some(refusal) = within.find(is_refusal) {
                return Err(Violation::of("a token did not count within its lease", &[grant.step, refusal]));
            }
        }
        for higher in tenures[at + 1..].iter().take_while(|other| subject(other) == subject(tenure)) {
            if higher.take.end < tenure.take.start {
                return Err(Violation::of("tokens went back", &[higher.take, tenure.take]));
            }
            let is_late = |step: &&&Step| step.start > higher.take.end && step.reply().is_some_and(counts);
            if let Some(late) = tenure.answers.iter().find(is_late).filter(|_| subject(tenure).0 != Source::Crew) {
                return Err(Violation::of("a token counted beside a higher one", &[tenure.take, higher.take, late]));
            }
        }
    }
    Ok(())
}

/// The data that was there in the end.
fn left_in(history: &[Step], source: Source) -> Result<BTreeSet<u64>, Violation> {
    let look = history.iter().rfind(|step| step.action == Work::Look(source));
    let data = look.and_then(|look| look.reply()?.list()).ok_or_else(|| Violation::of::<Work>(NO_LAST_READ, &[]))?;
    Ok(data.iter().filter_map(Reply::value).collect())
}

fn check_jobs(history: &[Step], tenures: &[Tenure<'_>]) -> Verdict {
    let left = left_in(history, Source::Jobs)?;
    for put in history {
        let Work::Put(job) = put.action else { continue };
        let own: Vec<_> =
            tenures.iter().filter(|it| (it.taken.claim.source, it.taken.claim.job) == (Source::Jobs, job)).collect();
        let id = put.reply().or(own.first().map(|tenure| &tenure.taken.id));
        if let Some(tenure) = own.iter().find(|tenure| put.is_refused() || Some(&tenure.taken.id) != id) {
            return Err(Violation::of("a job was put twice, or though it was refused", &[put, tenure.take]));
        }
        for (at, finish) in own.iter().enumerate().filter_map(|(at, tenure)| Some((at, tenure.finish()?))) {
            if at + 1 < own.len() || left.contains(&job) {
                return Err(Violation::of("a job that was done came again", &[finish, own[own.len() - 1].take]));
            }
        }
        if put.reply().is_some() && !left.contains(&job) && !own.last().is_some_and(|last| last.may_be_finished()) {
            return Err(Violation::of("a job is lost", &[put]));
        }
    }
    Ok(())
}

fn check_runs(history: &[Step], tenures: &[Tenure<'_>], trust: Trust) -> Verdict {
    let puts = || history.iter().filter(|step| step.action == Work::Prepare(Source::Runs) && !step.is_refused());
    if let Some(put) = puts().find(|put| put.reply().is_some())
        && left_in(history, Source::Runs)?.is_empty()
    {
        return Err(Violation::of("a schedule has ended", &[put]));
    }
    let runs: Vec<_> = tenures.iter().filter(|tenure| tenure.taken.claim.source == Source::Runs).collect();
    // The first run is due at the first `PUT`, so that tells the latest date of each moment.
    let began_us = puts().map(|put| put.start).min().unwrap_or(0);
    for pair in runs.windows(2) {
        let (run, next) = (pair[0], pair[1]);
        let broken = |rule| Err(Violation::of(rule, &[run.take, run.finish().unwrap_or(run.take), next.take]));
        let latest_ms = |at_us: u64| Some(runs[0].taken.due_ms + (at_us - began_us + trust.dates_off_us?) / 1000);
        let finished_ms = latest_ms(run.finish().map_or(next.take.end, |finish| finish.end));
        match next.taken.due_ms.checked_sub(run.taken.due_ms) {
            Some(0) if run.finish().is_none() => {}
            None | Some(0) => return broken("a periodic run was doubled"),
            Some(ms) if !ms.is_multiple_of(EVERY_MS) => return broken("a periodic run is off its times"),
            _ if !run.may_be_finished() || finished_ms.is_some_and(|ms| next.taken.due_ms > ms + EVERY_MS) => {
                return broken("a periodic run was missed");
            }
            _ if latest_ms(next.take.end).is_some_and(|ms| next.taken.due_ms > ms) => {
                return broken("a periodic run came early");
            }
            _ => {}
        }
    }
    Ok(())
}

//! Problems that clients notice: failed requests and high latency.

use super::{CLUSTER, Trouble, suspects};
use crate::cli::diagnosis::ClusterFacts;
use crate::cli::diagnosis::load::Rates;
use crate::cli::status::figures::{grouped, latency, share};
use crate::protocol::prose::named;
use crate::protocol::reports::vitals::TroubleKind;

pub fn all(facts: &ClusterFacts<'_>) -> impl Iterator<Item = Trouble> {
    failing(facts).into_iter().chain(slow(facts))
}

/// Like `, on shard a`.
fn place(facts: &ClusterFacts<'_>, is_hit: fn(&Rates) -> bool) -> String {
    let shards: Vec<_> = facts.load.shards.iter().filter(|(_, rates)| is_hit(rates)).map(|(name, _)| name).collect();
    let noun = if shards.len() == 1 { "shard" } else { "shards" };
    named(shards).map_or_else(String::new, |shards| format!(", on {noun} {shards}"))
}

fn failing(facts: &ClusterFacts<'_>) -> Option<Trouble> {
    let all = Some(facts.load.all).filter(Rates::is_failing)?;
    let code = facts.load.errors.iter().max_by_key(|(_, rate)| **rate).map_or("errors", |(code, _)| code);
    let (part, rate) = (share(all.errors_per_second, all.requests_per_second), grouped(all.errors_per_second));
    let says =
        format!("{part} of all requests fail, {rate} a second, most with {code}{}", place(facts, Rates::is_failing));
    let blame = suspects::blame(facts);
    let advice = match code {
        "OOM" if facts.has_disk() => {
            "the data has reached `disk`, or values or queues are too large for `maxmemory`: delete keys, or raise the limit"
        }
        "OOM" => "the memory is full: delete keys, raise `maxmemory` if the machines have spare memory, or add nodes",
        "MISCONF" => "the disks are full: free up disk space, but delete nothing in a data directory",
        _ if facts.shards.iter().any(|shard| shard.is_unrecoverable) => "requests for a lost shard fail permanently",
        _ if facts.shards.iter().any(|shard| !shard.is_catalog() && facts.is_leaderless(shard)) => {
            "they wait for a leader: this ends when each shard has one"
        }
        _ if blame.is_none() && !facts.connectivity.cut_proxies.is_empty() => {
            "a proxy is cut off from nodes: send its clients to another"
        }
        _ => blame.as_deref().unwrap_or("see what the slow requests waited for"),
    };
    Some(Trouble::new(TroubleKind::RequestsFail, CLUSTER, says, advice))
}

fn slow(facts: &ClusterFacts<'_>) -> Option<Trouble> {
    let all = Some(facts.load.all).filter(Rates::is_slow)?;
    let says = format!("1% of requests take {} or longer{}", latency(all.p99_us?), place(facts, Rates::is_slow));
    let look = "look at the slow requests, and at the hot and big keys";
    let advice = match facts.load.slow.first().map(|it| &it.request) {
        Some(last) => {
            format!("{look}: the last was {}, and waited for {}", last.command.to_uppercase(), last.waited_for)
        }
        None => look.to_owned(),
    };
    Some(Trouble::new(TroubleKind::SlowAnswers, CLUSTER, says, suspects::blame(facts).unwrap_or(advice)))
}

//! Uploads (*offers*) the scripts that clients send with `EVAL` to the registry, so that `EVALSHA` finds them on any proxy.
//!
//! The call and the offer travel concurrently. Only the reply waits: an empty *placeholder* precedes it in the client's order of replies
//! until the registry has answered, or until [`HOLD_MAX`]. After a failure no reply waits until the registry answers again.
//! Scripts in use are offered again in the background, without their sources, which keeps them in the registry's LRU cache.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::net::{Moment, RoundTrip};
use crate::protocol::script::{ScriptOffer, Sha, ShareOutcome};
use crate::proxy::process::Callee;
use crate::topology::compact::CompactSort;

/// The longest that the reply to an `EVAL` waits for the registry, plus three times what an offer usually takes.
const HOLD_MAX: Duration = Duration::from_millis(750);
/// How long `EVAL` trusts that the registry still has a script. A script in use is offered again after half of this.
const TRUSTED_MS: u64 = 1_000;
/// The minimum interval between background offers, for which no reply waits.
const BACKGROUND_PAUSE: Duration = Duration::from_millis(250);
/// How long an offer is retried.
const RETRIED_MS_MAX: u64 = 600_000;
/// The limit on queued offers. A script that does not fit is offered at its next call.
const QUEUED_MAX: usize = 10_000;
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// One request carries no further source after this many bytes.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// One worker's offers.
#[derive(Debug, Default)]
pub struct ShareQueue {
    offers: BTreeMap<Sha, QueuedOffer>,
    bytes: usize,
    /// The scripts of the one request in flight, and whether each went with its source.
    in_flight: Vec<(Sha, bool)>,
    sent_at: Moment,
    round_trip: RoundTrip,
    is_failing: bool,
}

#[derive(Debug)]
struct QueuedOffer {
    script: Arc<Callee>,
    /// When it was queued.
    date_ms: u64,
    /// `None` if the offer only reports a use, in which case it must not restore a flushed script.
    upload_date_ms: Option<u64>,
    needs_source: bool,
    /// The request IDs of the placeholders, and since when the first one waits.
    held: Vec<u64>,
    held_since: Moment,
}

impl ShareQueue {
    fn hold_max(&self) -> Duration {
        HOLD_MAX + self.round_trip.allowance() * 3
    }

    fn entry(&mut self, script: &Arc<Callee>, date_ms: u64) -> Option<&mut QueuedOffer> {
        if self.offers.len() < QUEUED_MAX && self.bytes < QUEUED_BYTES_MAX && !self.offers.contains_key(&script.sha) {
            self.bytes += script.source.len();
            let (needs_source, held, held_since) = (script.shared_ms().is_none(), Vec::new(), Moment::default());
            let script = Arc::clone(script);
            self.offers.insert(
                script.sha,
                QueuedOffer { script, date_ms, upload_date_ms: None, needs_source, held, held_since },
            );
        }
        self.offers.get_mut(&script.sha)
    }

    /// The next request, if one is due.
    pub(super) fn next_request(&mut self, now: Moment) -> Option<Vec<u8>> {
        if !self.in_flight.is_empty() || self.offers.is_empty() {
            return None;
        }
        let is_due = |offer: &&QueuedOffer| !offer.held.is_empty() || now.since(self.sent_at) >= BACKGROUND_PAUSE;
        let mut due: Vec<&QueuedOffer> = self.offers.values().filter(is_due).collect();
        // The order of offers is the order of uses.
        due.compact_sort_by_key(|offer| (offer.held.is_empty(), offer.date_ms));
        let (mut offers, mut bytes) = (Vec::new(), 0);
        for offer in due {
            let upload = offer.upload_date_ms.filter(|_| offer.needs_source).map(|date| (date, &*offer.script.source));
            offers.push(ScriptOffer { sha: offer.script.sha, upload });
            bytes += upload.map_or(0, |(_, source)| source.len());
            if bytes >= REQUEST_BYTES_MAX {
                break;
            }
        }
        if offers.is_empty() {
            return None;
        }
        let mut request = Vec::new();
        ScriptOffer::write_all(&offers, &mut request);
        self.in_flight = offers.iter().map(|offer| (offer.sha, offer.upload.is_some())).collect();
        self.sent_at = now;
        Some(request)
    }

    /// Takes the registry's reply. Returns the placeholders to release.
    fn receive_reply(&mut self, reply: &[u8], wall_ms: u64) -> Vec<u64> {
        let sent = std::mem::take(&mut self.in_flight);
        let Some(outcomes) = ShareOutcome::all_in(reply) else {
            self.offers.retain(|_, offer| !offer.held.is_empty() || wall_ms < offer.date_ms + RETRIED_MS_MAX);
            self.bytes = self.offers.values().map(|offer| offer.script.source.len()).sum();
            return self.stop_holding();
        };
        self.is_failing = false;
        let mut released = Vec::new();
        for ((sha, had_source), outcome) in sent.into_iter().zip(outcomes) {
            let Some(mut offer) = self.offers.remove(&sha) else { continue };
            if outcome == ShareOutcome::Missing && !had_source && offer.upload_date_ms.is_some() {
                offer.needs_source = true;
                self.offers.insert(sha, offer);
                continue;
            }
            self.bytes -= offer.script.source.len();
            offer.script.note_shared(outcome, wall_ms);
            released.append(&mut offer.held);
        }
        released
    }

    /// Returns the placeholders to release because the registry takes too long.
    pub(super) fn expire(&mut self, now: Moment) -> Vec<u64> {
        let is_overdue = |offer: &QueuedOffer| !offer.held.is_empty() && now.since(offer.held_since) >= self.hold_max();
        if self.offers.values().any(is_overdue) { self.stop_holding() } else { Vec::new() }
    }

    fn stop_holding(&mut self) -> Vec<u64> {
        self.is_failing = true;
        let held = self.offers.values_mut().filter(|offer| !offer.held.is_empty());
        held.flat_map(|offer| {
            // The client gets its reply now, and may flush the script next.
            offer.upload_date_ms = Some(offer.script.given_ms());
            std::mem::take(&mut offer.held)
        })
        .collect()
    }

    /// Queues an offer of a script that is being called, if one is due. `is_given` means that the call came with the source. If the reply
    /// must wait for the registry, calls `placeholder` for the request ID to release later, and returns `true`.
    #[inline]
    pub(super) fn offer(
        &mut self,
        script: &Arc<Callee>,
        is_given: bool,
        (now, wall_ms): (Moment, u64),
        placeholder: impl FnOnce() -> u64,
    ) -> bool {
        let age_ms = script.shared_ms().map_or(u64::MAX, |shared_ms| wall_ms.abs_diff(shared_ms));
        if !is_given && age_ms < TRUSTED_MS / 2 {
            return false;
        }
        // A script that is assumed to be in the registry may have been flushed through another proxy. Offer it too, but do not hold the
        // reply.
        let (holds, hold_max) = (age_ms >= TRUSTED_MS && !self.is_failing, self.hold_max());
        let Some(offer) = self.entry(script, wall_ms).filter(|_| is_given) else { return false };
        // A flush before the reply is concurrent with the `EVAL`. So a held offer gets a future timestamp, which also covers clock skew.
        let date_ms = script.given_ms() + if holds { hold_max.as_millis() as u64 } else { 0 };
        offer.upload_date_ms = offer.upload_date_ms.max(Some(date_ms));
        if holds {
            if offer.held.is_empty() {
                offer.held_since = now;
            }
            offer.held.push(placeholder());
        }
        holds
    }

    /// Like `receive_reply`, and also measures the round trip.
    pub(super) fn answered(&mut self, reply: &[u8], now: Moment, wall_ms: u64) -> Vec<u64> {
        if !self.is_failing && ShareOutcome::all_in(reply).is_some() {
            self.round_trip.note(now.since(self.sent_at));
        }
        self.receive_reply(reply, wall_ms)
    }

    /// Whether the last offer failed or timed out.
    pub(super) const fn is_failing(&self) -> bool {
        self.is_failing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::{Args, parse_array};
    use crate::protocol::script::ScriptFlags;

    fn script(source: &str) -> Arc<Callee> {
        Arc::new(Callee::new(Sha::of(source.as_bytes()), source.as_bytes().into(), ScriptFlags::default(), Vec::new()))
    }

    fn hold(queue: &mut ShareQueue, script: &Arc<Callee>, id: u64) {
        let offer = queue.entry(script, 1).unwrap();
        (offer.upload_date_ms, offer.held) = (Some(1), vec![id]);
    }

    /// Whether each offer of the next request has its source.
    fn sources(queue: &mut ShareQueue, now: Moment) -> Option<Vec<bool>> {
        let (request, mut spans) = (queue.next_request(now)?, Vec::new());
        parse_array(&request, &mut spans).unwrap();
        Some(ScriptOffer::all_in(Args::new(&request, &spans)).unwrap().map(|offer| offer.upload.is_some()).collect())
    }

    #[test]
    fn an_evicted_script_is_uploaded_again_before_the_reply_but_never_in_the_background() {
        let (mut queue, script, now) = (ShareQueue::default(), script("return 1"), Moment::default());
        script.note_shared(ShareOutcome::Shared, 1);
        hold(&mut queue, &script, 7);
        assert_eq!([sources(&mut queue, now), sources(&mut queue, now)], [Some(vec![false]), None]);
        assert!(queue.receive_reply(b"+m\r\n", 2).is_empty());
        assert_eq!(sources(&mut queue, now), Some(vec![true]));
        assert_eq!((queue.receive_reply(b"+s\r\n", 3), script.shared_ms()), (vec![7], Some(3)));

        queue.entry(&script, 4);
        assert_eq!(sources(&mut queue, now), None);
        assert_eq!(sources(&mut queue, now + BACKGROUND_PAUSE), Some(vec![false]));
        queue.receive_reply(b"+m\r\n", 5);
        assert_eq!((queue.offers.len(), queue.bytes, script.shared_ms()), (0, 0, None));
    }

    #[test]
    fn a_silent_registry_delays_replies_once_and_gets_the_script_later() {
        let (mut queue, script, start) = (ShareQueue::default(), script("return 1"), Moment::default());
        hold(&mut queue, &script, 7);
        assert_eq!(sources(&mut queue, start), Some(vec![true]));
        assert_eq!([queue.expire(start), queue.expire(start + HOLD_MAX)], [vec![], vec![7]]);
        assert!(queue.receive_reply(b"-TIMEOUT late\r\n", 2).is_empty() && queue.is_failing);
        assert_eq!(sources(&mut queue, start + HOLD_MAX), Some(vec![true]));
        queue.receive_reply(b"+s\r\n", 3);
        assert!(!queue.is_failing && queue.offers.is_empty());
    }
}

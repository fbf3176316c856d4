//! Clients that make numbered payments with `ONCE`, and resend each through any proxy until they have its reply.
//!
//! Each has its own counter, so the reply to payment `n` must be `n` however often it was sent, and the counter ends at the last one.
//! A payment also counts in a JSON document, and is noted in a Bloom filter that keeps gaining layers.

use std::collections::BTreeMap;

use crate::checkers::history::Reply;
use crate::replies::{self, Answer};
use crate::streams::{Host, Parcel, StreamId};
use crate::workload::{command, tags};
use crate::world::{Due, World};

/// The numbers of these clients begin here.
pub const FIRST: usize = 4_800;
const PAYERS: usize = 3;
/// Longer than any jump of a clock.
const KEPT_MS: &str = "100000000000000";
/// The replies to `MULTI`, the five queued commands, and `EXEC`.
const REPLIES: usize = 7;

#[derive(Default)]
struct Payer {
    counter: String,
    /// The hash tag of its records. Unless it is that of the counter, a payment may span shards.
    tag: String,
    paid: i64,
    /// The payments that were new to its filter. The others were false positives.
    noted: i64,
    attempt: Option<Attempt>,
}

impl Payer {
    fn record(&self, client: usize, payment: i64) -> String {
        format!("{{{}}}:once{client}:{payment}", self.tag)
    }

    /// The keys of its document and of its filter.
    fn copies(&self) -> [String; 2] {
        [format!("{}:document", self.counter), format!("{{{}}}:filter:{}", self.tag, self.counter)]
    }
}

struct Attempt {
    stream: StreamId,
    input: Vec<u8>,
    missing: usize,
}

#[derive(Default)]
pub struct Payers(BTreeMap<usize, Payer>);

impl Payers {
    pub fn start(&mut self, world: &mut World) {
        for client in FIRST..FIRST + PAYERS {
            let [own, other] = [(); 2].map(|()| tags().nth(world.random.below(tags().count())).expect("one of them").1);
            let tag = if client == FIRST { own.clone() } else { other };
            self.0.insert(client, Payer { counter: format!("{{{own}}}:paid{client}"), tag, ..Payer::default() });
            world.schedule(200_000, Due::Client { client });
        }
    }

    /// Sends the next payment on a new connection. It gives up on an attempt that is still running, which may take effect later.
    pub fn act(&mut self, world: &mut World, client: usize, is_stopped: bool) {
        let payer = self.0.get_mut(&client).expect("it has started");
        payer.attempt.take().into_iter().for_each(|attempt| world.close_end(attempt.stream, 0));
        if is_stopped {
            return;
        }
        // A payer that could never get its reply would resend one payment for ever, and crowd out the other clients of its slots.
        let patience_us = 150_000 + 6 * world.distance.round_trip_us;
        let pause_us = if world.random.per_mille(300) { world.random.within(500, 8_000) } else { patience_us };
        world.schedule(pause_us, Due::Client { client });
        let proxy = world.random.below(world.proxies.len());
        if world.proxies[proxy].running.is_some() {
            let record = payer.record(client, payer.paid + 1);
            let [document, filter] = payer.copies();
            let requests = [
                &["MULTI"][..],
                &["ONCE", &record, KEPT_MS],
                &["INCR", &payer.counter],
                &["JSON.MERGE", &document, "$", if payer.paid == 0 { r#"{"paid":0}"# } else { "{}" }],
                &["JSON.NUMINCRBY", &document, "paid", "1"],
                &["BF.INSERT", &filter, "ERROR", "1e-15", "CAPACITY", "8", "ITEMS", &record],
                &["EXEC"],
            ];
            let stream = world.open_stream(Host::Client(client), Host::Proxy(proxy));
            world.tell(|| format!("client {client} pays {record} at proxy {proxy}"));
            world.send_bytes(stream, 0, requests.map(command).concat());
            payer.attempt = Some(Attempt { stream, input: Vec::new(), missing: REPLIES });
        }
    }

    pub fn hear(&mut self, world: &mut World, client: usize, stream: StreamId, parcel: Parcel) {
        let payer = self.0.get_mut(&client).expect("it has started");
        let Some(attempt) = payer.attempt.as_mut().filter(|attempt| attempt.stream == stream) else { return };
        let Parcel::Bytes(bytes) = parcel else { return payer.attempt = None };
        attempt.input.extend_from_slice(&bytes);
        while let Some((answer, used)) = replies::parse(&attempt.input) {
            attempt.input.drain(..used);
            attempt.missing -= 1;
            world.tell(|| format!("client {client} receives {answer:?}"));
            if let (0, Answer::Value(reply)) = (attempt.missing, answer) {
                payer.paid += 1;
                let ok = Reply::text("OK");
                let [is_new, is_known] = [1, 0].map(|added| Reply::List(vec![Reply::Number(added)]));
                let was_known = matches!(&reply, Reply::List(replies) if replies.last() == Some(&is_known));
                payer.noted += i64::from(!was_known);
                let added = if was_known { is_known } else { is_new };
                let expected = vec![ok.clone(), Reply::Number(payer.paid), ok, Reply::text(payer.paid), added];
                assert_eq!(reply, Reply::List(expected), "{}", payer.counter);
            }
        }
    }

    /// `ask` reads the final state. The last payment may have taken effect without a reply.
    pub fn check(&self, ask: impl Fn(&[&str]) -> Reply) {
        for (client, payer @ Payer { counter, paid, noted, .. }) in &self.0 {
            let count = ask(&["GET", counter]).value().unwrap_or(0) as i64;
            assert!((*paid..=paid + 1).contains(&count), "{counter} is {count} after {paid} payments");
            let [document, filter] = payer.copies();
            assert_eq!(ask(&["JSON.GET", &document, "paid"]).number().unwrap_or(0), count, "{document}");
            let items = ask(&["BF.CARD", &filter]).number().expect("a count");
            assert!((*noted..=noted + count - paid).contains(&items), "{filter} has {items} items instead of {noted}");
            for payment in 1..=count {
                assert_eq!(ask(&["BF.EXISTS", &filter, &payer.record(*client, payment)]), Reply::Number(1), "{filter}");
            }
        }
    }
}

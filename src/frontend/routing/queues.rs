//! Routes task queue commands, including those on a queue with [parts](crate::protocol::queue_parts), and takes that span several shards.

use bytes::Bytes;

use super::route::Place;
use super::scatter::Scatter;
use crate::frontend::transaction::Misplaced;
use crate::frontend::{Backend, ClientProtocol, Frontend, Taken};
use crate::net::time_zones::time_zone;
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::queue_parts::{PartRequests, SEVERAL_PARTS, put_option, to_parts};
use crate::protocol::resp::request::{Args, parse_array, second_argument};

const ONLY_BEANSTALK: &str = "ERR this command is internal to the port for clients of beanstalkd";
const UNKNOWN_ZONE: &str = "ERR unknown time zone: its name is like Europe/Berlin";

impl<B: Backend> Frontend<B> {
    /// Accepts a `TASK.*` command, inside or outside a transaction.
    pub(super) fn take_of_queues(
        &mut self,
        key: u32,
        spec: &'static CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Taken {
        if self.clients[key as usize].session.protocol() == ClientProtocol::Beanstalk {
            return self.take_ordinary(key, spec, args, large);
        }
        if spec.name.starts_with("bs.") {
            return self.refuse_known(key, ONLY_BEANSTALK);
        }
        // The state machine cannot validate the time zone, because machines differ in the zones they know.
        if spec.id == CommandId::TaskPut && put_option(args, "tz").is_some_and(|zone| time_zone(zone).is_none()) {
            return self.refuse_known(key, UNKNOWN_ZONE);
        }
        let chance =
            || xxhash_rust::xxh3::xxh3_64_with_seed(&self.stats.requests.get().to_le_bytes(), self.settings.seed);
        let parts = match to_parts(args, chance) {
            Ok(Some(parts)) => parts,
            Ok(None) => return self.take_of_one_queue(key, spec, args, large),
            Err(error) => return self.refuse_known(key, error),
        };
        match &parts.requests[..] {
            [request] => {
                let mut spans = Vec::new();
                parse_array(request, &mut spans).expect("it was written as a request");
                self.take_of_one_queue(key, spec, Args::new(request, &spans), None)
            }
            _ if self.clients[key as usize].session.in_multi() => self.refuse_known(key, SEVERAL_PARTS),
            _ => self.take_of_parts(key, spec, args, parts),
        }
    }

    fn take_of_one_queue(
        &mut self,
        key: u32,
        spec: &'static CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Taken {
        if self.clients[key as usize].session.transaction().is_some()
            && let Some(taken) = self.take_of_transaction(key, spec, args)
        {
            return taken;
        }
        // Even a non-blocking take tries one shard at a time, instead of locking all of its queues.
        let is_cross_shard = spec.id == CommandId::TaskTake
            && self.backend.coordinates() == Some(true)
            && matches!(self.place(spec, args, self.selection(key)), Err(Misplaced::SeveralShards));
        if is_cross_shard || spec.may_wait(args) {
            B::take(self, key, spec, args)
        } else {
            self.take_one_shard(key, spec, args, large)
        }
    }

    fn take_of_parts(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>, parts: PartRequests) -> Taken {
        let database = self.selection(key).database;
        let place = |request: &Vec<u8>| {
            let slot = database.slot(second_argument(request)?);
            Some(Place { shard: self.backend.owner(slot)?, slot: Some(slot), many: false })
        };
        let Some(places) = parts.requests.iter().map(place).collect::<Option<Vec<_>>>() else {
            return self.refuse_without_owner(key);
        };
        let scatter = Scatter { part_of_key: parts.request_of_id, ..Scatter::new(parts.merge, spec.is_write()) };
        let whole = self.claim_scatter(key, spec, args.bytes().len(), scatter);
        let records: Vec<_> = places.iter().map(|_| self.claim_part(key, spec, whole)).collect();
        for ((record, request), place) in records.into_iter().zip(parts.requests).zip(places) {
            self.requests[record].fill_with(request);
            self.launch(record, place);
        }
        Taken::Yes
    }
}

//! Routes task queue commands, including those on a queue with [parts](crate::protocol::queue_parts), and takes that span several shards.

use bytes::Bytes;

use super::Frontend;
use crate::net::time_zones::time_zone;
use crate::protocol::command::{CommandSpec, QueueHandling};
use crate::protocol::queue_parts::{PartRequests, SEVERAL_PARTS, put_option, to_parts};
use crate::protocol::resp::request::{Args, parse_array, second_argument};
use crate::proxy::clients::Misplaced;
use crate::proxy::process::ClientId;
use crate::proxy::routing::{Backend, Capabilities, Scatter, Taken};

const ONLY_BEANSTALK: &str = "ERR this command is internal to the port for clients of beanstalkd";
const UNKNOWN_ZONE: &str = "ERR unknown time zone: its name is like Europe/Berlin";

impl<B: Backend> Frontend<B> {
    /// Routes a task queue command, inside or outside a transaction.
    pub(crate) fn route_queue_command(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        handling: QueueHandling,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Taken {
        if handling == QueueHandling::BeanstalkOnly {
            return match self.clients[id].codec.uses_beanstalk_commands() {
                true => self.take_ordinary(id, spec, args, large),
                false => self.refuse_known(id, ONLY_BEANSTALK),
            };
        }
        // The state machine cannot validate the time zone, because machines differ in the zones they know.
        if handling == QueueHandling::ChecksTimeZone
            && put_option(args, "tz").is_some_and(|zone| time_zone(zone).is_none())
        {
            return self.refuse_known(id, UNKNOWN_ZONE);
        }
        let chance = || {
            xxhash_rust::xxh3::xxh3_64_with_seed(
                &self.env.stats().requests.get().to_le_bytes(),
                self.env.settings().seed,
            )
        };
        let parts = match to_parts(args, chance) {
            Ok(Some(parts)) => parts,
            Ok(None) => return self.take_single_queue(id, spec, args, large),
            Err(error) => return self.refuse_known(id, error),
        };
        match &parts.requests[..] {
            [request] => {
                let mut spans = Vec::new();
                parse_array(request, &mut spans).expect("it was written as a request");
                self.take_single_queue(id, spec, Args::new(request, &spans), None)
            }
            _ if self.clients[id].session.in_multi() => self.refuse_known(id, SEVERAL_PARTS),
            _ => self.take_queue_parts(id, spec, args, parts),
        }
    }

    fn take_single_queue(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Taken {
        if self.clients[id].session.transaction().is_some()
            && let Some(taken) = self.take_transactional(id, spec, args)
        {
            return taken;
        }
        // Even a non-blocking take tries one shard at a time, instead of locking all of its queues.
        let is_cross_shard = spec.queue == Some(QueueHandling::TakesInTurn)
            && self.backend.coordinates() == Some(true)
            && matches!(self.backend.place(spec, args, self.selection(id)), Err(Misplaced::SeveralShards));
        if is_cross_shard || spec.may_wait(args) {
            B::take(self, id, spec, args)
        } else {
            self.take_one_shard(id, spec, args, large)
        }
    }

    fn take_queue_parts(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>, mut parts: PartRequests) -> Taken {
        let database = self.selection(id).database;
        let place = |request: &Vec<u8>| self.backend.place_of(database.slot(second_argument(request)?));
        let Some(places) = parts.requests.iter().map(place).collect() else {
            return self.refuse_without_owner(id);
        };
        let scatter = Scatter { part_of_key: parts.request_of_id, ..Scatter::new(parts.merge, spec.is_write()) };
        let whole = self.claim_scatter(id, spec, args.bytes().len(), scatter);
        self.scatter(whole, spec, places, |at, part| part.fill_with(std::mem::take(&mut parts.requests[at])));
        Taken::Yes
    }
}

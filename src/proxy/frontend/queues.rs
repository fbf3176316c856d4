//! Routes task queue commands, including those on a queue with [parts](crate::protocol::queue_parts), and takes that span several shards.

use bytes::Bytes;

use super::Frontend;
use crate::net::time_zones::time_zone;
use crate::protocol::command::{CommandSpec, QueueHandling};
use crate::protocol::queue_parts::{PartRequests, SEVERAL_PARTS, put_option, to_parts};
use crate::protocol::resp::request::{Args, parse_array, second_argument};
use crate::proxy::clients::Misplaced;
use crate::proxy::process::ClientId;
use crate::proxy::routing::{Acceptance, Backend, Capabilities, Scatter};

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
    ) -> Acceptance {
        if handling == QueueHandling::BeanstalkOnly {
            return match self.clients[id].codec.uses_beanstalk_commands() {
                true => self.handle_ordinary(id, spec, args, large),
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
            Ok(None) => return self.handle_single_queue(id, spec, args, large),
            Err(error) => return self.refuse_known(id, error),
        };
        match &parts.requests[..] {
            [request] => {
                let mut spans = Vec::new();
                parse_array(request, &mut spans).expect("it was written as a request");
                self.handle_single_queue(id, spec, Args::new(request, &spans), None)
            }
            _ if self.clients[id].session.in_multi() => self.refuse_known(id, SEVERAL_PARTS),
            _ => self.handle_queue_parts(id, spec, args, parts),
        }
    }

    fn handle_single_queue(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Acceptance {
        if self.clients[id].session.transaction().is_some()
            && let Some(acceptance) = self.handle_multi(id, spec, args)
        {
            return acceptance;
        }
        // Even a non-blocking take tries one shard at a time, instead of locking all of its queues.
        let is_cross_shard = spec.queue == Some(QueueHandling::TakesInTurn)
            && self.backend.coordinates() == Some(true)
            && matches!(self.backend.locate(spec, args, self.selection(id)), Err(Misplaced::SeveralShards));
        if is_cross_shard || spec.may_wait(args) {
            B::take(self, id, spec, args)
        } else {
            self.send_to_shard(id, spec, args, large)
        }
    }

    fn handle_queue_parts(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        mut parts: PartRequests,
    ) -> Acceptance {
        let database = self.selection(id).database;
        let location = |request: &Vec<u8>| self.backend.locate_slot(database.slot(second_argument(request)?));
        let Some(locations) = parts.requests.iter().map(location).collect() else {
            return self.refuse_without_owner(id);
        };
        let scatter = Scatter { part_of_key: parts.request_of_id, ..Scatter::new(parts.merge, spec.is_write()) };
        let parent = self.allocate_parent(id, spec, args.bytes().len(), scatter);
        self.scatter(parent, spec, locations, |at, part| part.fill_with(std::mem::take(&mut parts.requests[at])));
        Acceptance::Accepted
    }
}

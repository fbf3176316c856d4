//! Routes task queue commands, including those on a queue with [parts](crate::protocol::queue_parts), and takes that span several shards.

use bytes::Bytes;

use super::Frontend;
use super::backend_features::{BackendFeatures, FeatureSet};
use crate::net::time_zones::time_zone;
use crate::protocol::command::{CommandId, CommandSpec, QueueHandling, TakeRequest, command_of};
use crate::protocol::queue_parts::{PartRequests, SEVERAL_PARTS, put_option};
use crate::protocol::resp::request::{Args, Span, parse_array, second_argument};
use crate::proxy::clients::{Acceptance, KEPT_BYTES_MAX, Misplaced, State};
use crate::proxy::features::Beanstalk;
use crate::proxy::process::ClientId;
use crate::proxy::routing::{Scatter, queue_parts};

const ONLY_BEANSTALK: &str = "ERR this command is internal to the port for clients of beanstalkd";
const IN_MULTI: &str = "ERR TASK.TAKE cannot be ATTACHED in a transaction: send it outside MULTI";
const UNKNOWN_ZONE: &str = "ERR unknown time zone: its name is like Europe/Berlin";

impl<B: BackendFeatures> Frontend<B> {
    /// Accepts a task queue command.
    pub(super) fn handle_task(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        handling: QueueHandling,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Acceptance {
        let before = self.router.core.clients[id].newest();
        let stripped = if spec.id == CommandId::TaskTake { TakeRequest::without_attached(args) } else { None };
        let attaches = matches!(stripped, Some(Ok((_, true))));
        let acceptance = match stripped {
            None => self.route_queue_command(id, spec, handling, args, large),
            Some(Err(error)) => self.router.refuse_known(id, error),
            Some(_) if attaches && self.router.core.clients[id].session.in_multi() => {
                self.router.refuse_known(id, IN_MULTI)
            }
            Some(Ok((request, _))) => {
                let mut spans = Vec::new();
                let (_, args) = command_of(&request, &mut spans).expect("it is still a command");
                self.route_queue_command(id, spec, handling, args, None)
            }
        };
        let core = &mut self.router.core;
        // A command that is queued in a transaction or refused has only a reply.
        let sent =
            core.clients[id].newest().filter(|key| Some(*key) != before && core.requests[*key].state != State::Ready);
        if let Some(key) = sent {
            self.tasks.accepted(core, key, args, attaches);
        }
        acceptance
    }

    /// Accepts the beanstalkd request at the start of `input`. Returns its length, 0 if it is incomplete, or `None` if it must wait.
    #[inline(never)]
    pub(super) fn handle_beanstalk(
        &mut self,
        id: ClientId,
        input: &[u8],
        scratch: &mut Vec<u8>,
        spans: &mut Vec<Span>,
    ) -> Option<usize> {
        let Some(mut parsed) = self.beanstalk.parse(&mut self.router.core, id, input, scratch) else { return Some(0) };
        let may_ask = !self.router.core.guard.lacks_login(&self.router.core.clients[id].session);
        if may_ask && parsed.demand.is_some_and(|demand| demand.is_ok_and(Beanstalk::concerns_all)) {
            self.router.core.clients.await_replies(id).ok()?;
            if let Some(others) = self.features.ask_tubes(&mut self.router, id).ok()? {
                self.beanstalk.set_others(id, others);
                parsed = self.beanstalk.parse(&mut self.router.core, id, input, scratch)?;
            } else {
                parsed.demand = Some(Err(crate::protocol::beanstalk::reply::INTERNAL_ERROR));
            }
        }
        let is_command = !scratch.is_empty();
        let acceptance = match parsed.demand {
            Some(Ok(_)) if is_command => {
                // A large command is shared, not copied again, and its buffer is not kept.
                let large = (scratch.len() > KEPT_BYTES_MAX).then(|| Bytes::from(std::mem::take(scratch)));
                let bytes = large.as_deref().unwrap_or(scratch);
                parse_array(bytes, spans).expect("it was written as a request");
                self.handle_request(id, Args::new(bytes, spans), large.clone())
            }
            Some(Ok(demand)) => self.beanstalk.handle_locally(&mut self.router, id, demand, scratch, spans),
            Some(Err(_)) | None => Acceptance::Accepted,
        };
        (acceptance == Acceptance::Accepted)
            .then(|| self.beanstalk.accepted(&mut self.router.core, id, parsed, is_command))
    }

    /// Routes a task queue command, inside or outside a transaction.
    fn route_queue_command(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        handling: QueueHandling,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Acceptance {
        if handling == QueueHandling::BeanstalkOnly {
            return match self.router.core.clients[id].codec.uses_beanstalk_commands() {
                true => self.handle_ordinary(id, spec, args, large),
                false => self.router.refuse_known(id, ONLY_BEANSTALK),
            };
        }
        // The state machine cannot validate the time zone, because machines differ in the zones they know.
        if handling == QueueHandling::ChecksTimeZone
            && put_option(args, "tz").is_some_and(|zone| time_zone(zone).is_none())
        {
            return self.router.refuse_known(id, UNKNOWN_ZONE);
        }
        let parts = match queue_parts(&self.router.core.env, args) {
            Ok(Some(parts)) => parts,
            Ok(None) => return self.handle_single_queue(id, spec, args, large),
            Err(error) => return self.router.refuse_known(id, error),
        };
        match &parts.requests[..] {
            [request] => {
                let mut spans = Vec::new();
                parse_array(request, &mut spans).expect("it was written as a request");
                self.handle_single_queue(id, spec, Args::new(request, &spans), None)
            }
            _ if self.router.core.clients[id].session.in_multi() => self.router.refuse_known(id, SEVERAL_PARTS),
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
        if self.router.core.clients[id].session.transaction().is_some()
            && let Err(acceptance) = self.handle_multi(id, spec, args)
        {
            return acceptance;
        }
        // Even a non-blocking take tries one shard at a time, instead of locking all of its queues.
        let is_cross_shard = spec.queue == Some(QueueHandling::TakesInTurn)
            && B::COORDINATES
            && matches!(
                self.router.backend.locate(spec, args, self.router.selection(id)),
                Err(Misplaced::SeveralShards)
            );
        if is_cross_shard || spec.may_wait(args) {
            self.features.handle(&mut self.router, id, spec, args)
        } else {
            self.router.send_to_shard(id, spec, args, large)
        }
    }

    fn handle_queue_parts(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        mut parts: PartRequests,
    ) -> Acceptance {
        let database = self.router.selection(id).database;
        let location = |request: &Vec<u8>| self.router.backend.locate_slot(database.slot(second_argument(request)?));
        let Some(locations) = parts.requests.iter().map(location).collect() else {
            return self.router.refuse_without_owner(id);
        };
        let scatter = Scatter { part_of_key: parts.request_of_id, ..Scatter::new(parts.merge, spec.is_write()) };
        let parent = self.router.allocate_parent(id, spec, args.bytes().len(), scatter);
        self.router
            .scatter(parent, spec, locations, |at, part| part.fill_with(std::mem::take(&mut parts.requests[at])));
        Acceptance::Accepted
    }
}

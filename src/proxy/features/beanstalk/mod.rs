//! Serves [beanstalkd's protocol](crate::protocol::beanstalk). As for memcached, requests are translated into commands
//! and take the normal path. This protocol is also stateful: `connection` and `held` have per-client state, and `port` has shared state.
//!
//! Invariant: every read or change of jobs is a command that gets the same access checks as a Redis client's. The only exception is
//! releasing the jobs of a closed connection.

pub mod connection;
mod held;

use std::collections::BTreeMap;
use std::time::Duration;

use self::connection::BeanstalkClient;
use crate::protocol::beanstalk::reply::{self, EXPECTED_CRLF, INTERNAL_ERROR, JOB_TOO_BIG, TubeReport, error_word};
use crate::protocol::beanstalk::{JobDemand, JobInput, JobVerb};
use crate::protocol::command::{CommandId, command_of};
use crate::protocol::memcached::decimal::DecimalText;
use crate::protocol::resp::reply_scan::integer;
use crate::protocol::resp::request::{Span, write_array};
use crate::proxy::clients::{Acceptance, Core, RequestKey};
use crate::proxy::process::{BeanstalkPort, ClientId, Env, PortUsage};
use crate::proxy::routing::{Backend, Router};

const PUT: CommandId = CommandId::named("bs.put");

/// A worker's beanstalkd connections.
#[derive(Debug, Default)]
pub struct Beanstalk(BTreeMap<ClientId, BeanstalkClient>);

impl Beanstalk {
    pub fn open(&mut self, id: ClientId, port: &BeanstalkPort) {
        self.0.insert(id, BeanstalkClient::open(port));
    }

    fn client(&mut self, id: ClientId) -> &mut BeanstalkClient {
        self.0.get_mut(&id).expect("it is a beanstalkd client")
    }

    /// Whether the reply to a request depends on the connections of all proxies.
    pub const fn concerns_all(demand: JobDemand<'_>) -> bool {
        matches!(demand.verb, JobVerb::Stats | JobVerb::StatsTube | JobVerb::ListTubes | JobVerb::PauseTube)
    }

    /// Takes the usage of the other proxies' ports, for such a request.
    pub fn set_others(&mut self, id: ClientId, others: Vec<PortUsage>) {
        self.client(id).others = others;
    }

    /// Counts the jobs whose time to run has expired.
    pub fn tick(&mut self, env: &Env) {
        let ended: u64 = self.0.values_mut().map(|client| client.held.expire(env.now())).sum();
        if ended > 0 {
            env.stats().beanstalk_timeouts.add(ended);
            env.process().beanstalk.timeouts.add(ended.cast_signed());
        }
    }

    /// Parses the request at the start of `input`, unless it is incomplete. If it needs a shard, `command` becomes the command to execute.
    pub fn parse<'a, B: Backend>(
        &mut self,
        core: &mut Core<B>,
        id: ClientId,
        input: &'a [u8],
        command: &mut Vec<u8>,
    ) -> Option<JobInput<'a>> {
        let client = self.client(id);
        let port = &core.env.process().beanstalk;
        let parsed = match client.parser.parse(input, port.job_bytes_max) {
            Ok(parsed) => parsed,
            Err(bytes_min) => {
                core.clients[id].input_wanted = bytes_min;
                return None;
            }
        };
        command.clear();
        if let Some(Ok(demand)) = parsed.demand {
            client.write_command(demand, port, core.env.now(), command);
        }
        Some(parsed)
    }

    /// Counts a request that was accepted, answers it if it is malformed, and returns its length.
    pub fn accepted<B: Backend>(
        &mut self,
        core: &mut Core<B>,
        id: ClientId,
        parsed: JobInput<'_>,
        is_command: bool,
    ) -> usize {
        let client = self.client(id);
        let port = &core.env.process().beanstalk;
        client.parser = parsed.next;
        core.env.stats().beanstalk_requests.add(parsed.demand.is_some().into());
        match parsed.demand {
            Some(Ok(demand)) => {
                core.clients[id].draining |= is_command && demand.verb != JobVerb::Put;
                client.set_waiting(core.clients[id].blocked().is_some(), port);
                client.count(demand.verb, port);
            }
            Some(Err(error)) => {
                core.env.stats().beanstalk_bad_requests.add(1);
                if matches!(error, JOB_TOO_BIG | EXPECTED_CRLF) {
                    client.count(JobVerb::Put, port);
                }
                core.put_locally(id, |out| reply::line(out, error));
            }
            None => {}
        }
        parsed.bytes
    }

    /// Executes a request that needs no shard.
    pub fn handle_locally<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        demand: JobDemand<'_>,
        scratch: &mut Vec<u8>,
        spans: &mut Vec<Span>,
    ) -> Acceptance {
        if demand.verb == JobVerb::Quit {
            router.core.clients.close_after_replies(id);
            return Acceptance::Accepted;
        }
        // Check an unauthenticated client as if it listed the tubes, so that it cannot open one.
        if router.core.guard.lacks_login(&router.core.clients[id].session) {
            let space = &router.core.env.process().beanstalk.space[..];
            write_array(scratch, [b"BS.TUBES", space, space].into_iter());
            let (spec, args) = command_of(scratch, spans).expect("it is a command");
            if let Err(acceptance) = router.authorize(id, spec, args) {
                return acceptance;
            }
        }
        scratch.clear();
        self.client(id).answer_locally(demand, &router.core.env.process().beanstalk, scratch);
        router.core.put_locally(id, |out| out.extend_from_slice(scratch));
        Acceptance::Accepted
    }

    /// Translates an answer for a beanstalkd client, records its latency, and delivers it.
    #[inline(never)]
    pub fn translate<B: Backend>(
        &mut self,
        core: &mut Core<B>,
        key: RequestKey,
        took: Option<Duration>,
        answer: &[u8],
    ) {
        let (command, mut text) = (core.requests[key].command, core.clients.take_buffer());
        core.env.stats().command_stats.answered(command, took, answer);
        let (process, port) = (core.env.process(), &core.env.process().beanstalk);
        let client = self.client(core.requests[key].client);
        if command.id() != PUT {
            client.set_waiting(false, port);
        }
        let stats = |usage: &PortUsage, reports: &[TubeReport<'_>]| {
            usage.stats(port, reports, &process.server_stats(), &core.env.settings().name)
        };
        let translated = match answer.strip_prefix(b"-") {
            Some(error) => {
                reply::line(&mut text, error_word(error));
                Some(())
            }
            None if command.id() == PUT => integer(answer).map(|id| {
                port.jobs.add(1);
                reply::line(&mut text, format_args!("INSERTED {id}"));
            }),
            None => client.translate(answer, port, core.env.now(), stats, &mut text),
        };
        if translated.is_none() {
            reply::line(&mut text, INTERNAL_ERROR);
        }
        core.pass_on_text(key, text);
    }

    /// Releases the reserved jobs of a disconnecting beanstalkd client. If that fails, they become ready when their time to run expires.
    pub fn close<B: Backend>(&mut self, router: &mut Router<B>, id: ClientId) {
        let Some(mut client) = self.0.remove(&id) else { return };
        client.close(&router.core.env.process().beanstalk);
        let mut bytes = Vec::new();
        for job in client.held.all() {
            bytes.clear();
            let token = DecimalText::of(job.token);
            write_array(&mut bytes, [&b"BS.RETURN"[..], &job.key, &job.id, token.as_bytes()].into_iter());
            router.send_internal(0, &bytes);
        }
    }
}

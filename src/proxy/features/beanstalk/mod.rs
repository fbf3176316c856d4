//! Serves [beanstalkd's protocol](crate::protocol::beanstalk). As for [memcached](crate::proxy::frontend::protocols::memcached), requests are translated into commands
//! and take the normal path. This protocol is also stateful: `connection` and `held` have per-client state, and `port` has shared state.
//!
//! Invariant: every read or change of jobs is a command that gets the same access checks as a Redis client's. The only exception is
//! releasing the jobs of a closed connection.

pub mod connection;
mod held;

use std::time::Duration;

use bytes::Bytes;

use self::connection::BeanstalkClient;
use crate::protocol::beanstalk::reply::{self, EXPECTED_CRLF, INTERNAL_ERROR, JOB_TOO_BIG, TubeReport, error_word};
use crate::protocol::beanstalk::{JobDemand, JobVerb};
use crate::protocol::command::{CommandId, command_of};
use crate::protocol::memcached::decimal::DecimalText;
use crate::protocol::resp::reply_scan::integer;
use crate::protocol::resp::request::{Args, Span, parse_array, write_array};
use crate::proxy::clients::{ClientTable, Codec, KEPT_BYTES_MAX, RequestKey};
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{BeanstalkPort, ClientId, Env, INTERNAL_CLIENT};
use crate::proxy::routing::{Acceptance, Backend};

const PUT: CommandId = CommandId::named("bs.put");

impl<B: Backend> Frontend<B> {
    /// Accepts the request at the start of `input`. Returns its length, 0 if it is incomplete, or `None` if it must wait.
    #[inline(never)]
    pub(crate) fn handle_beanstalk(
        &mut self,
        id: ClientId,
        input: &[u8],
        scratch: &mut Vec<u8>,
        spans: &mut Vec<Span>,
    ) -> Option<usize> {
        let job_bytes_max = self.env.process().beanstalk.job_bytes_max;
        let parsed = match self.beanstalk(id).0.parser.parse(input, job_bytes_max) {
            Ok(parsed) => parsed,
            Err(bytes_min) => {
                self.clients[id].input_wanted = bytes_min;
                return Some(0);
            }
        };
        match parsed.demand {
            Some(Ok(demand)) => {
                if self.handle_demand(id, demand, scratch, spans) == Acceptance::Later {
                    return None;
                }
                let (client, port) = self.beanstalk(id);
                client.count(demand.verb, port);
            }
            Some(Err(error)) => {
                self.env.stats().beanstalk_bad_requests.add(1);
                if matches!(error, JOB_TOO_BIG | EXPECTED_CRLF) {
                    let (client, port) = self.beanstalk(id);
                    client.count(JobVerb::Put, port);
                }
                self.put_locally(id, |out| reply::line(out, error));
            }
            None => {}
        }
        self.env.stats().beanstalk_requests.add(parsed.demand.is_some().into());
        self.beanstalk(id).0.parser = parsed.next;
        Some(parsed.bytes)
    }

    fn beanstalk(&mut self, id: ClientId) -> (&mut BeanstalkClient, &BeanstalkPort) {
        let client = self.clients[id].codec.beanstalk();
        (client.expect("it is a beanstalkd client"), &self.env.process().beanstalk)
    }

    fn handle_demand(
        &mut self,
        id: ClientId,
        demand: JobDemand<'_>,
        scratch: &mut Vec<u8>,
        spans: &mut Vec<Span>,
    ) -> Acceptance {
        scratch.clear();
        let (now, (client, port)) = (self.env.now(), self.beanstalk(id));
        client.write_command(demand, port, now, scratch);
        if scratch.is_empty() {
            return self.handle_demand_locally(id, demand, scratch, spans);
        }
        // A large command is shared, not copied again, and its buffer is not kept.
        let large = (scratch.len() > KEPT_BYTES_MAX).then(|| Bytes::from(std::mem::take(scratch)));
        let bytes = large.as_deref().unwrap_or(scratch);
        parse_array(bytes, spans).expect("it was written as a request");
        let acceptance = self.handle_request(id, Args::new(bytes, spans), large.clone());
        let client = &mut self.clients[id];
        client.draining |= acceptance == Acceptance::Accepted && demand.verb != JobVerb::Put;
        let (is_waiting, (client, port)) = (client.blocked().is_some(), self.beanstalk(id));
        client.set_waiting(is_waiting, port);
        acceptance
    }

    fn handle_demand_locally(
        &mut self,
        id: ClientId,
        demand: JobDemand<'_>,
        scratch: &mut Vec<u8>,
        spans: &mut Vec<Span>,
    ) -> Acceptance {
        if demand.verb == JobVerb::Quit {
            self.clients.close_after_replies(id);
            return Acceptance::Accepted;
        }
        // Check an unauthenticated client as if it listed the tubes, so that it cannot open one.
        if self.guard.lacks_login(&self.clients[id].session) {
            let space = &self.env.process().beanstalk.space[..];
            write_array(scratch, [b"BS.TUBES", space, space].into_iter());
            let (spec, args) = command_of(scratch, spans).expect("it is a command");
            if let Some(acceptance) = self.intercept(id, spec, args) {
                return acceptance;
            }
        }
        let (client, port) = self.beanstalk(id);
        scratch.clear();
        client.answer_locally(demand, port, scratch);
        self.put_locally(id, |out| out.extend_from_slice(scratch));
        Acceptance::Accepted
    }

    /// Translates an answer for a beanstalkd client, records its latency, and delivers it.
    #[inline(never)]
    pub(crate) fn deliver_to_beanstalk(&mut self, key: RequestKey, took: Option<Duration>, answer: &[u8]) {
        let (command, mut text) = (self.requests[key].command, self.clients.take_buffer());
        self.env.stats().command_stats.answered(command, took, answer);
        let (process, port) = (self.env.process(), &self.env.process().beanstalk);
        let client = self.clients[self.requests[key].client].codec.beanstalk();
        let client = client.expect("it is a beanstalkd client");
        if command.id() != PUT {
            client.set_waiting(false, port);
        }
        let stats =
            |reports: &[TubeReport<'_>]| port.stats(reports, &process.server_stats(), &self.env.settings().name);
        let translated = match answer.strip_prefix(b"-") {
            Some(error) => {
                reply::line(&mut text, error_word(error));
                Some(())
            }
            None if command.id() == PUT => integer(answer).map(|id| {
                port.jobs.add(1);
                reply::line(&mut text, format_args!("INSERTED {id}"));
            }),
            None => client.translate(answer, port, self.env.now(), stats, &mut text),
        };
        if translated.is_none() {
            reply::line(&mut text, INTERNAL_ERROR);
        }
        self.pass_on_text(key, text);
    }

    /// Releases the reserved jobs of a disconnecting beanstalkd client. If that fails, they become ready when their time to run expires.
    pub(crate) fn release_jobs(&mut self, id: ClientId) {
        let Codec::Beanstalk(mut client) = std::mem::take(&mut self.clients[id].codec) else { return };
        client.close(&self.env.process().beanstalk);
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        for job in client.held.all() {
            bytes.clear();
            let token = DecimalText::of(job.token);
            write_array(&mut bytes, [&b"BS.RETURN"[..], &job.key, &job.id, token.as_bytes()].into_iter());
            let (spec, args) = command_of(&bytes, &mut spans).expect("it is a command");
            if let Ok(location) = self.backend.locate(spec, args, self.selection(INTERNAL_CLIENT)) {
                self.clients[INTERNAL_CLIENT].session.skip_next_reply(true);
                let request = self.prepare(INTERNAL_CLIENT, spec, &bytes, None);
                self.enqueue(request, location);
            }
        }
    }
}

/// Counts the jobs whose time to run has expired.
pub fn expire_held_jobs<B: Backend>(clients: &mut ClientTable<B>, env: &Env) {
    if env.process().beanstalk.space.is_empty() {
        return;
    }
    let clients = clients.iter_mut().filter_map(|client| client.codec.beanstalk());
    let ended: u64 = clients.map(|client| client.held.expire(env.now())).sum();
    env.stats().beanstalk_timeouts.add(ended);
    env.process().beanstalk.timeouts.add(ended.cast_signed());
}

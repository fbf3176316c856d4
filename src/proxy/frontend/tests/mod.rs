//! What faces clients, before a backend that answers when the test says so.

mod access;
mod strangers;

use std::time::Duration;

use super::scripted::{Scripted, parts};
use super::*;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::proxy::clients::{Outbox, Session, Unblock};
use crate::proxy::process::WorkerLimits;

struct Side {
    frontend: Frontend<Scripted>,
    client: ClientId,
}

impl Side {
    fn new(limits: WorkerLimits) -> Self {
        let (settings, shared) = parts(limits);
        let mut frontend = Frontend::new(settings, shared, Moment::default());
        let session = Session::new(1, ReadLevel::Session, Moment::default());
        let client = frontend.client_opened(session, None, None);
        Self { frontend, client }
    }

    fn say(&mut self, text: &str) {
        self.frontend.client_data(self.client, text.as_bytes());
    }

    /// Answers the request that came as the `at`th of those that are left.
    fn answer(&mut self, at: usize, reply: &[u8]) {
        let request = self.frontend.router.backend.enqueued.remove(at);
        self.frontend.answer(request, reply, None);
        self.frontend.run_deferred();
    }

    /// What the client can read now.
    fn heard(&mut self) -> String {
        let output = self.frontend.client_output(self.client).and_then(Outbox::contiguous);
        let text = String::from_utf8(output.unwrap_or_default().to_vec()).unwrap();
        self.frontend.client_sent(self.client, text.len());
        text
    }
}

#[test]
fn replies_leave_in_the_order_of_the_requests() {
    let mut side = Side::new(WorkerLimits::default());
    side.say("GET a\r\nPING\r\nGET b\r\nnonsense\r\n");
    side.answer(1, b"$1\r\nb\r\n");
    assert_eq!(side.heard(), "");
    side.answer(0, b"$1\r\na\r\n");
    let heard = side.heard();
    assert!(heard.starts_with("$1\r\na\r\n+PONG\r\n$1\r\nb\r\n-ERR unknown command"), "{heard}");
}

#[test]
fn what_is_for_several_shards_is_cut_and_answered_once() {
    let mut side = Side::new(WorkerLimits::default());
    side.say("DEL a b c d e f g h\r\n");
    assert_eq!(side.frontend.router.backend.enqueued.len(), 2, "one for each shard");
    side.answer(1, b":3\r\n");
    assert_eq!(side.heard(), "");
    side.answer(0, b":4\r\n");
    assert_eq!(side.heard(), ":7\r\n");
}

#[test]
fn a_client_goes_on_when_there_is_room_again() {
    let mut side = Side::new(WorkerLimits { pipeline_depth_max: 2, ..WorkerLimits::default() });
    side.say("GET a\r\nGET b\r\nGET c\r\n");
    assert_eq!(side.frontend.router.backend.enqueued.len(), 2);
    assert!(!side.frontend.wants_input(side.client));
    assert_eq!(side.frontend.core().env.stats().stalled.get(), 1);
    side.answer(0, b"$-1\r\n");
    assert_eq!(side.frontend.router.backend.enqueued.len(), 2, "the third was taken");
    side.answer(0, b"$-1\r\n");
    assert!(side.frontend.wants_input(side.client));
    assert_eq!(side.frontend.core().env.stats().stalled.get(), 0);
}

#[test]
fn a_transaction_is_one_request_with_the_connections_replies_between() {
    let mut side = Side::new(WorkerLimits::default());
    side.say("MULTI\r\nINCR a\r\nPING\r\nEXEC\r\nGET a\r\n");
    assert_eq!(side.frontend.router.backend.enqueued.len(), 1, "what comes behind waits for the answer");
    side.answer(0, b"*1\r\n:1\r\n");
    assert_eq!(side.heard(), "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n+PONG\r\n");
    assert_eq!(side.frontend.router.backend.enqueued.len(), 1);
}

#[test]
fn a_blocked_client_is_let_go_and_then_its_next_request_is_taken() {
    let mut side = Side::new(WorkerLimits::default());
    side.say("BLPOP a 0\r\n");
    side.say("PING\r\n");
    assert_eq!((side.heard(), side.frontend.core().env.stats().clients_blocked.get()), (String::new(), 1));
    side.frontend.unblock(Unblock::new(1, CancelHow::Timeout));
    side.frontend.run_deferred();
    assert_eq!(
        (side.heard().as_str(), side.frontend.core().env.stats().clients_blocked.get()),
        ("*-1\r\n+PONG\r\n", 0)
    );
}

#[test]
fn in_a_pause_requests_wait_and_come_after_it_in_order() {
    let mut side = Side::new(WorkerLimits::default());
    let at = |ms| Moment::at(Duration::from_millis(ms));
    side.frontend.pause(at(50), true);
    side.say("GET a\r\nSET a 1\r\nGET a\r\n");
    assert_eq!(side.frontend.router.backend.enqueued.len(), 1, "a read goes on, until a write is before it");
    for (ms, count) in [(49, 1), (50, 3)] {
        side.frontend.tick(at(ms), LogTime(ms));
        side.frontend.run_deferred();
        assert_eq!(side.frontend.router.backend.enqueued.len(), count, "after {ms} ms");
    }
}

#[test]
fn arguments_that_would_be_multiplied_or_refused_later_are_refused_at_once() {
    let name = "n".repeat((64 << 10) + 1);
    for (line, error) in [
        (format!("CLIENT SETNAME {name}"), "-ERR the name is larger"),
        (format!("CLIENT SETINFO lib-ver {name}"), "-ERR the name is larger"),
        (format!("HELLO 2 SETNAME {name}"), "-ERR the name is larger"),
        (format!("JSON.MGET{} {name}", " a b".repeat(512)), "-ERR the path for so many keys is larger"),
        (format!("SET key {}", name.repeat(1024)), "-ERR string exceeds maximum"),
    ] {
        let mut side = Side::new(WorkerLimits::default());
        let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
        side.frontend.client_data(side.client, &crate::protocol::resp::request::request_of(&words));
        let heard = side.heard();
        assert!(heard.starts_with(error) && side.frontend.router.backend.enqueued.is_empty(), "{line:.30}: {heard}");
    }
}

#[test]
#[cfg(debug_assertions)]
fn no_command_multiplies_a_long_argument() {
    use crate::protocol::resp::request::request_of;
    const LONG_BYTES: usize = 1 << 20;
    let long = vec![b'x'; LONG_BYTES];
    let keys: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    let rows = crate::protocol::command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    for spec in rows.filter(|spec| spec.subcommands.is_empty() && !spec.is_blocking()) {
        let name: Vec<&[u8]> = spec.name.split('|').map(str::as_bytes).collect();
        let Some(count) = (1..=keys.len()).rfind(|count| spec.accepts(name.len() + count)) else { continue };
        for at in (0..count).filter(|at| *at < 2 || *at == count - 1) {
            let mut arguments: Vec<&[u8]> = keys[..count].iter().map(String::as_bytes).collect();
            arguments[at] = &long;
            let request = request_of(&[&name[..], &arguments].concat());
            let mut side = Side::new(WorkerLimits::default());
            side.frontend.router.backend.set_shards(64);
            let ((), allocated) = crate::net::Allocations::of(|| {
                side.frontend.client_data(side.client, &request);
                side.say(&"CLIENT INFO\r\nGET a\r\n".repeat(20));
            });
            assert!(allocated.peak_bytes < 8 * LONG_BYTES as i64, "argument {at} of {}: {allocated:?}", spec.name);
        }
    }
}

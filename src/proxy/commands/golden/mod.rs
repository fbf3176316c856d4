//! Conversations: what a client types, what it is answered. Replies of several lines are shown with their line ends.

mod connection;
mod rows;
mod server;

use super::*;
use crate::protocol::command::resolve;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::reports::key_counts::KeyCounts;
use crate::protocol::resp::request::{Limits, Parsed, RequestParser};
use crate::proxy::process::{CommandCount, Parameters};

struct Process;

impl ProcessInfo for Process {
    fn databases(&self) -> u8 {
        crate::topology::DATABASE_NUMBERS
    }

    fn level(&self) -> crate::topology::Level {
        crate::topology::Level(2)
    }

    fn server_stats(&self) -> ServerStats {
        ServerStats {
            version: "0.1.0".into(),
            process: "proxy".into(),
            port: 6379,
            clients: 2,
            keys: [(0, KeyCounts { all: 3, expiring: 1, mean_ttl_ms: 0 })].into_iter().collect(),
            last_save: 1_700_000_000,
            resident_bytes: 2048,
            commands: vec![CommandCount { name: "get", calls: 4, microseconds: 10, ..Default::default() }],
            errors: vec![("ERR".into(), 7)],
            ..ServerStats::default()
        }
    }

    fn replicas_acknowledging(&self) -> usize {
        1
    }

    fn clients(&self) -> Vec<ClientView> {
        let connection_info = ConnectionInfo {
            address: "1.2.3.4:5".into(),
            local_address: "9.9.9.9:6379".into(),
            ..ConnectionInfo::default()
        };
        vec![Session::new(4, ReadLevel::Session, Moment::default()).view(&connection_info, Moment::default())]
    }
}

/// A client that is connected as number 7.
struct Client {
    session: Session,
    server_state: ServerState,
}

impl Client {
    fn new() -> Self {
        let parameters = Parameters::with(&[], &["maxmemory"]);
        Self {
            session: Session::new(7, ReadLevel::Session, Moment::default()),
            server_state: ServerState { parameters, ..ServerState::default() },
        }
    }

    /// The reply to one inline request, and what the caller is to do.
    fn says(&mut self, line: &str) -> (String, ConnectionAction) {
        let (mut spans, mut frontend, mut out) = (Vec::new(), Vec::new(), Vec::new());
        let line = format!("{line}\n");
        let parsed = RequestParser::default().parse(line.as_bytes(), &Limits::default(), &mut spans, &mut frontend);
        assert!(matches!(parsed, Ok(Parsed::Request { .. })), "{line}");
        let args = Args::new(&frontend, &spans);
        let connection_info = ConnectionInfo {
            address: "10.0.0.1:4711".into(),
            local_address: "10.0.0.2:6379".into(),
            descriptor: 9,
            ..ConnectionInfo::default()
        };
        let access = crate::proxy::process::AccessControl::default();
        let context = Context {
            users: &access.users(),
            access: &access,
            server_state: &self.server_state,
            process_info: &Process,
            connection_info: &connection_info,
            now: Moment::at(std::time::Duration::from_secs(60)),
            wall: LogTime(1_700_000_000_123),
        };
        let action = match resolve(args) {
            Ok(spec) => answer(spec, args, &mut self.session, &context, &mut out),
            Err(error) => {
                error.write(args, &mut out);
                ConnectionAction::None
            }
        };
        (String::from_utf8(out).unwrap(), action)
    }

    fn hears(&mut self, line: &str) -> String {
        let (reply, action) = self.says(line);
        assert_eq!(action, ConnectionAction::None, "{line}");
        reply
    }

    /// Plays a script: a line that starts with `>` is a request, the lines behind it are the reply. A line that ends
    /// with `...` stands for any line that starts like it.
    fn plays(&mut self, script: &str) {
        for scene in script.split("\n        > ").skip(1) {
            let (request, reply) = scene.split_once('\n').unwrap();
            let expected: Vec<&str> = reply.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
            let heard = self.hears(request.trim());
            let heard: Vec<&str> = heard.split("\r\n").map(str::trim).filter(|line| !line.is_empty()).collect();
            let fits = heard.len() == expected.len()
                && heard.iter().zip(&expected).all(|(heard, expected)| match expected.strip_suffix("...") {
                    Some(start) => heard.starts_with(start),
                    None => heard == expected,
                });
            assert!(fits, "{request}\nheard {heard:#?}\nexpected {expected:#?}");
        }
    }
}

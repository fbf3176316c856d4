//! `MONITOR`: streams the requests of this process's clients to monitoring connections.
//!
//! A worker formats the lines of one turn and posts them to all workers, itself included, before it sends that turn's replies. So a request
//! that follows the reply to another is shown after it. Without monitors, the cost per request is one atomic load.

use std::io::Write;
use std::sync::atomic::Ordering::Relaxed;

use crate::protocol::command::{CommandId, CommandSpec, Flag, command_of};
use crate::protocol::resp::request::Args;
use crate::protocol::script::traced_commands;
use crate::proxy::clients::{Actions, Client, ClientTable};
use crate::proxy::process::{ClientId, ClientRef, ServerState};
use crate::proxy::routing::Backend;
use crate::topology::LogTime;

/// The most bytes shown of one request.
const SHOWN_BYTES_MAX: usize = 256 * 1024;

/// One worker's clients that have sent `MONITOR`. The process-wide count is in [`ServerState`].
#[derive(Debug, Default)]
pub struct Monitors(Vec<ClientRef>);

impl Monitors {
    pub fn add<B: Backend>(&mut self, id: ClientId, clients: &mut ClientTable<B>, server_state: &ServerState) {
        self.prune(clients, server_state);
        if clients[id].session.start_monitoring() {
            self.0.push(clients.reference(id));
            server_state.monitors.fetch_add(1, Relaxed);
        }
    }

    /// Removes the monitors that have disconnected or sent `RESET`, and returns the others.
    pub fn prune<B: Backend>(&mut self, clients: &mut ClientTable<B>, server_state: &ServerState) -> &[ClientRef] {
        let before = self.0.len();
        self.0.retain(|monitor| clients.find(*monitor).is_some_and(|it| it.session.is_monitor()));
        if self.0.len() < before {
            server_state.monitors.fetch_sub(before - self.0.len(), Relaxed);
        }
        &self.0
    }
}

/// Shows an accepted request.
#[cold]
pub fn show_request<B: Backend>(
    client: &Client<B>,
    spec: &CommandSpec,
    args: Args<'_>,
    wall: LogTime,
    actions: &mut Actions,
) {
    show((client.session.database(), &client.address()), spec, args, wall, actions);
}

/// Shows the commands that a script executed.
#[cold]
pub fn show_trace(trace: &[u8], wall: LogTime, actions: &mut Actions) {
    let mut spans = Vec::new();
    for (database, request) in traced_commands(trace) {
        if let Some((spec, args)) = command_of(request, &mut spans) {
            show((database, "lua"), spec, args, wall, actions);
        }
    }
}

/// As in Redis, admin commands are not shown: they can contain secrets in many positions.
fn show((database, sender): (u8, &str), spec: &CommandSpec, args: Args<'_>, wall: LogTime, actions: &mut Actions) {
    if spec.flags.has(Flag::Admin) {
        return;
    }
    let wall_ms = wall.get();
    let lines = actions.monitor_lines();
    write!(lines, "+{}.{:03}000 [{database} {sender}]", wall_ms / 1000, wall_ms % 1000).expect("a Vec takes all");
    write_arguments(spec.id, args, lines);
    lines.extend_from_slice(b"\r\n");
}

fn write_arguments(command: CommandId, args: Args<'_>, out: &mut Vec<u8>) {
    let (secret_from, mut room) = (first_secret(command, args), SHOWN_BYTES_MAX);
    for at in 0..args.len() {
        let argument = if at < secret_from { args.get(at) } else { b"(redacted)" };
        write_quoted(&argument[..argument.len().min(room)], out);
        if argument.len() >= room {
            return out.extend_from_slice(b" ...");
        }
        room -= argument.len() + 1;
    }
}

/// The index of the first argument that may be a user name or password. Malformed requests are redacted too.
fn first_secret(command: CommandId, args: Args<'_>) -> usize {
    let behind_auth =
        |from| (from..args.len()).find(|at| args.is(*at, "auth") || args.is(*at, "auth2")).map(|at| at + 1);
    match command {
        CommandId::Auth => Some(1),
        CommandId::Hello | CommandId::Migrate => behind_auth(1),
        _ => None,
    }
    .unwrap_or(args.len())
}

/// Appends a space and the string, quoted as `redis-cli` does.
fn write_quoted(argument: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b" \"");
    for &byte in argument {
        match byte {
            b'\\' | b'"' => out.extend_from_slice(&[b'\\', byte]),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            0x07 => out.extend_from_slice(b"\\a"),
            0x08 => out.extend_from_slice(b"\\b"),
            b' '..=b'~' => out.push(byte),
            _ => write!(out, "\\x{byte:02x}").expect("a Vec takes all"),
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::resolve;
    use crate::protocol::resp::request::{parse_array, write_array};

    fn shown(words: &[&[u8]]) -> String {
        let (mut request, mut spans, mut out) = (Vec::new(), Vec::new(), Vec::new());
        write_array(&mut request, words.iter().copied());
        parse_array(&request, &mut spans).unwrap();
        let args = Args::new(&request, &spans);
        write_arguments(resolve(args).unwrap().id, args, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_line_stays_one_line_of_bounded_length() {
        assert_eq!(
            shown(&[b"set", b"a \"b\"\\", b"\r\n\t\x07\x08\0\xff"]),
            r#" "set" "a \"b\"\\" "\r\n\t\a\b\x00\xff""#
        );
        let long = shown(&[b"set", b"k", &vec![b'x'; 2 * SHOWN_BYTES_MAX], b"nx"]);
        assert!(long.ends_with("x\" ...") && long.len() < SHOWN_BYTES_MAX + 20);
        let is_multi_slot = shown(&[vec![&b"del"[..]], vec![&b""[..]; 2 * SHOWN_BYTES_MAX]].concat());
        assert!(is_multi_slot.ends_with(" ...") && is_multi_slot.len() < 4 * SHOWN_BYTES_MAX);
    }

    #[test]
    fn passwords_are_not_shown() {
        for line in [
            "AUTH secret",
            "AUTH me secret",
            "HELLO 3 AUTH me secret",
            "HELLO auth secret",
            "MIGRATE h 1 k 0 1 AUTH2 me secret",
        ] {
            let shown = shown(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            assert!(shown.ends_with("\"(redacted)\"") && !shown.contains("secret"), "{shown}");
        }
    }
}

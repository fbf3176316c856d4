//! `MONITOR`: streams the requests of this process's clients to monitoring connections.
//!
//! A worker formats the lines of one turn and posts them to all workers, itself included, before it sends that turn's replies. So a request
//! that follows the reply to another is shown after it. Without monitors, the cost per request is one atomic load.

use std::io::Write;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use crate::frontend::{Action, Backend, Frontend};
use crate::protocol::command::{CommandId, CommandSpec, Flag, resolve};
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::script::traced_commands;

/// The most bytes shown of one request.
const SHOWN_BYTES_MAX: usize = 256 * 1024;

impl<B: Backend> Frontend<B> {
    /// Whether the process has any monitor.
    #[inline]
    pub(in crate::frontend) fn is_monitored(&self) -> bool {
        self.server_state.monitors.load(Relaxed) > 0
    }

    pub(in crate::frontend) fn add_monitor(&mut self, key: u32) {
        self.forget_former_monitors();
        let client = &mut self.clients[key as usize];
        if client.session.start_monitoring() {
            self.monitors.push((key, client.id));
            self.server_state.monitors.fetch_add(1, Relaxed);
        }
    }

    /// Removes the monitors that have disconnected or sent `RESET`.
    pub(in crate::frontend) fn forget_former_monitors(&mut self) {
        let (clients, before) = (&self.clients, self.monitors.len());
        self.monitors
            .retain(|(key, id)| clients.get(*key as usize).is_some_and(|it| it.id == *id && it.session.is_monitor()));
        if self.monitors.len() < before {
            self.server_state.monitors.fetch_sub(before - self.monitors.len(), Relaxed);
        }
    }

    /// Shows an accepted request.
    #[cold]
    pub(in crate::frontend) fn show_request(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>) {
        let client = &self.clients[key as usize];
        let (database, address) = (client.session.database(), crate::frontend::commands::local::text(client.address));
        self.show(database, &address, spec, args);
    }

    /// Shows the commands that a script executed.
    #[cold]
    pub(super) fn show_trace(&mut self, trace: &[u8]) {
        let mut spans = Vec::new();
        for (database, request) in traced_commands(trace) {
            if parse_array(request, &mut spans).is_ok()
                && let Ok(spec) = resolve(Args::new(request, &spans))
            {
                self.show(database, "lua", spec, Args::new(request, &spans));
            }
        }
    }

    /// As in Redis, admin commands are not shown: they can contain secrets in many positions.
    fn show(&mut self, database: u8, sender: &str, spec: &CommandSpec, args: Args<'_>) {
        if spec.flags.has(Flag::Admin) {
            return;
        }
        let wall_ms = self.wall().get();
        if !matches!(self.actions.last(), Some(Action::ShowMonitors(_))) {
            self.actions.push(Action::ShowMonitors(Vec::new()));
        }
        let Some(Action::ShowMonitors(lines)) = self.actions.last_mut() else { return };
        write!(lines, "+{}.{:03}000 [{database} {sender}]", wall_ms / 1000, wall_ms % 1000).expect("a Vec takes all");
        write_arguments(spec.id, args, lines);
        lines.extend_from_slice(b"\r\n");
    }

    /// Gives this worker's monitors what a worker has posted by [`Action::ShowMonitors`].
    pub fn show_monitors(&mut self, lines: &Bytes) {
        self.forget_former_monitors();
        for at in 0..self.monitors.len() {
            self.push_in_order(self.monitors[at].0, lines, None);
        }
    }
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
    use crate::protocol::resp::request::write_array;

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
        let many = shown(&[vec![&b"del"[..]], vec![&b""[..]; 2 * SHOWN_BYTES_MAX]].concat());
        assert!(many.ends_with(" ...") && many.len() < 4 * SHOWN_BYTES_MAX);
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

//! One connection to the mirror: a replica's handshake, or an operator's `MIRROR.DRAIN`.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::Mirror;
use super::link::CatchUp;
use crate::backup::Manifest;
use crate::backup::follow::CutPosition;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Form, Limits, Parsed, RequestParser};
use crate::topology::password::PasswordHash;

/// A connection is closed after a read or a write has blocked for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
const LIMITS: Limits = Limits { args_max: 32, ..Limits::BEFORE_LOGIN };
const READ_BYTES: usize = 4096;
/// A day.
const DRAIN_MS_MAX: i64 = 86_400_000;

const NOT_A_SERVER: &str = "ERR a mirror serves only PSYNC and MIRROR.DRAIN: send other commands to its replica";

/// Reads the requests of a connection.
pub struct Requests<'a> {
    socket: &'a TcpStream,
    buffer: Vec<u8>,
}

impl<'a> Requests<'a> {
    pub const fn socket(&self) -> &'a TcpStream {
        self.socket
    }

    /// The words of the next request.
    pub fn next(&mut self) -> io::Result<Vec<Vec<u8>>> {
        let (mut parser, mut spans, mut side) = (RequestParser::default(), Vec::new(), Vec::new());
        loop {
            match parser.parse(&self.buffer, &LIMITS, &mut spans, &mut side) {
                Ok(Parsed::Request { consumed, form }) => {
                    let args = Args::new(if form == Form::InPlace { &self.buffer[..consumed] } else { &side }, &spans);
                    let words = args.from(0).map(<[u8]>::to_vec).collect();
                    self.buffer.drain(..consumed);
                    return Ok(words);
                }
                Ok(Parsed::Empty { consumed }) => drop(self.buffer.drain(..consumed)),
                Ok(Parsed::Incomplete { .. }) => {
                    let mut bytes = [0; READ_BYTES];
                    match self.socket.read(&mut bytes)? {
                        0 => return Err(crate::net::resp_client::closed()),
                        count => self.buffer.extend_from_slice(&bytes[..count]),
                    }
                }
                Err(error) => {
                    let mut reply = Vec::new();
                    error.write(&mut reply);
                    self.socket.write_all(&reply)?;
                    return Err(io::ErrorKind::InvalidData.into());
                }
            }
        }
    }
}

impl Mirror {
    pub(super) fn serve(&self, mut socket: &TcpStream) -> io::Result<()> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(SILENCE_MAX))?;
        socket.set_write_timeout(Some(SILENCE_MAX))?;
        // No timeout applies while a replica loads its snapshot.
        crate::net::descriptors::notice_death(socket, SILENCE_MAX)?;
        let mut requests = Requests { socket, buffer: Vec::new() };
        let mut is_logged_in = self.password.is_none();
        loop {
            let words = requests.next()?;
            let mut bytes = Vec::new();
            let mut reply = ReplyWriter::new(&mut bytes, false);
            match (&words[0].to_ascii_lowercase()[..], &words[1..]) {
                // A replica may still have the user and password of its earlier master.
                (b"auth", [password] | [_, password]) => {
                    is_logged_in = self.password.is_none_or(|own| own == PasswordHash::of(password));
                    if is_logged_in { reply.ok() } else { reply.error(errors::WRONG_PASSWORD) }
                }
                _ if !is_logged_in => reply.error(errors::NO_AUTH),
                (b"ping", _) => reply.simple("PONG"),
                (b"replconf", _) => reply.ok(),
                (b"psync", [id, offset]) => {
                    let replica = socket.peer_addr()?;
                    let served = self.serve_replica(&mut requests, id, offset);
                    return served.inspect_err(|error| tracing::warn!(%replica, "a replica is disconnected: {error}"));
                }
                (b"mirror.drain", arguments) => match self.drain(arguments) {
                    Ok(position) => reply.bulk(position.to_string().as_bytes()),
                    Err(error) => reply.error(error),
                },
                _ => reply.error(NOT_A_SERVER),
            }
            socket.write_all(&bytes)?;
        }
    }

    /// Waits until the replica has every write that was acknowledged before now, and checks that no more are coming.
    fn drain(&self, arguments: &[Vec<u8>]) -> Result<CutPosition, &'static str> {
        const STALLED: &str =
            "ERR the mirror has not caught up in time: check that the backup runs, or allow more milliseconds";
        let patience_ms = if let [text] = arguments { parse_i64(text) } else { None };
        let patience_ms = patience_ms.filter(|ms| (1..=DRAIN_MS_MAX).contains(ms));
        let patience_ms =
            patience_ms.ok_or("ERR MIRROR.DRAIN takes the milliseconds to wait, like MIRROR.DRAIN 30000")?;
        let deadline = self.clock.now() + Duration::from_millis(patience_ms.unsigned_abs());
        let left = || deadline.since(self.clock.now());
        let manifest = Manifest::read(&self.archive).map_err(|_| STALLED)?;
        let caught_up = self.link.wait_for_cut(&mut CatchUp::new(&manifest), left()).ok_or(STALLED)?.mark;
        let (last, was_written) = self.link.wait_for_later_cut(caught_up, left()).ok_or(STALLED)?;
        if was_written {
            return Err("ERR clients still write to the cluster: stop their proxies, and try again");
        }
        match self.link.wait_for_replica(last, left()) {
            Ok(()) => Ok(last.position),
            Err(true) => Err("ERR the replica has not acknowledged all batches in time: allow more milliseconds"),
            Err(false) => Err("ERR no replica is connected to the mirror: run REPLICAOF on the Redis server"),
        }
    }
}

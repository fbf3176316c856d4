//! One connection to the mirror: a replica's handshake, or an operator's `MIRROR.DRAIN`.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::Mirror;
use super::logins::Admission;
use super::probe::Probe;
use crate::protocol::errors;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Form, Limits, Parsed, RequestParser};
use crate::topology::address::join_host_port;

/// A connection is closed after a read or a write has blocked for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
const LIMITS: Limits = Limits { args_max: 32, ..Limits::BEFORE_LOGIN };
const READ_BYTES: usize = 4096;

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

/// Where a replica serves its own clients, according to its handshake.
struct Announced {
    host: String,
    port: Option<u16>,
}

impl Announced {
    /// Takes the options of a `REPLCONF`. A replica takes anything but an error for consent, so an unknown option is refused.
    fn note(&mut self, options: &[Vec<u8>]) -> Result<(), String> {
        let (pairs, []) = options.as_chunks() else { return Err(errors::SYNTAX.to_owned()) };
        for [name, value] in pairs {
            let value = String::from_utf8_lossy(value);
            match &name.to_ascii_lowercase()[..] {
                b"ip-address" => self.host = value.into_owned(),
                b"listening-port" => self.port = value.parse().ok(),
                // These only describe the replica. As in Redis, an unknown capability is ignored.
                b"capa" | b"version" => {}
                _ => return Err(format!("ERR Unrecognized REPLCONF option: {}", name.escape_ascii())),
            }
        }
        Ok(())
    }

    fn address(&self) -> Option<String> {
        self.port.map(|port| join_host_port(&self.host, port))
    }
}

impl Mirror {
    pub(super) fn serve(&self, mut socket: &TcpStream, mut admission: Admission) -> io::Result<()> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(SILENCE_MAX))?;
        socket.set_write_timeout(Some(SILENCE_MAX))?;
        // No timeout applies while a replica loads its snapshot.
        crate::net::descriptors::notice_death(socket, SILENCE_MAX)?;
        let mut requests = Requests { socket, buffer: Vec::new() };
        let client = socket.peer_addr()?;
        let mut announced = Announced { host: client.ip().to_canonical().to_string(), port: None };
        loop {
            let words = requests.next()?;
            let mut bytes = Vec::new();
            let mut reply = ReplyWriter::new(&mut bytes, false);
            match (&words[0].to_ascii_lowercase()[..], &words[1..]) {
                // A replica may still have the user and password of its earlier master.
                (b"auth", [password] | [_, password]) => {
                    if admission.log_in(password, client) {
                        reply.ok();
                    } else {
                        self.link.metrics.failed_logins.inc();
                        reply.error(errors::WRONG_PASSWORD);
                    }
                }
                _ if !admission.allows_request() => reply.error(errors::NO_AUTH),
                (b"ping", _) => reply.simple("PONG"),
                (b"replconf", options) => match announced.note(options) {
                    Ok(()) => reply.ok(),
                    Err(error) => reply.error(&error),
                },
                (b"psync", [id, offset]) => {
                    let address = self.options.replica_address.clone().or_else(|| announced.address());
                    let probe = Probe::new(address, &self.options.replica_login);
                    let served = self.serve_replica(&mut requests, &probe, id, offset);
                    return served
                        .inspect_err(|error| tracing::warn!(replica = %client, "a replica is disconnected: {error}"));
                }
                (b"mirror.drain", arguments) => match self.drain(arguments) {
                    Ok(position) => reply.bulk(position.to_string().as_bytes()),
                    Err(error) => reply.error(&error),
                },
                _ => reply.error(NOT_A_SERVER),
            }
            socket.write_all(&bytes)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_options_are_refused_and_unknown_capabilities_are_not() {
        let mut announced = Announced { host: "h".to_owned(), port: None };
        let mut note = |line: &str| announced.note(&Vec::from_iter(line.split(' ').map(Vec::from)));
        assert_eq!(note("capa eof capa future LISTENING-PORT 7"), Ok(()));
        assert_eq!(note("compression 3").unwrap_err(), "ERR Unrecognized REPLCONF option: compression");
        assert_eq!(note("capa").unwrap_err(), errors::SYNTAX);
        assert_eq!(announced.address().unwrap(), "h:7");
    }
}

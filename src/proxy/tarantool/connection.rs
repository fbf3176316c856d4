//! A connection to a server with one request at a time: for the login of a link, for heartbeats, and for `status`.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::net::resolver::UNKNOWN_AT_STALE_ADDRESS;
use crate::net::{Resolver, connect, descriptors};
use crate::protocol::prose::os_reason;
use crate::protocol::tarantool::features::Features;
use crate::protocol::tarantool::frame::Frame;
use crate::protocol::tarantool::info::{Endpoint, ServerInfo};
use crate::protocol::tarantool::login::{GREETING_BYTES, Salt, knows_features, uuid_of_greeting};
use crate::protocol::tarantool::{kind, shutdown};
use crate::topology::HostPort;
use crate::topology::config::TarantoolConfig;

/// A call has no deadline, so only TCP can notice that its server's machine is gone.
const KEEPALIVE: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 4096;
const NOT_TARANTOOL: &str = "it is not the binary port of a Tarantool server";
const CLOSED: &str = "it closed the connection";
pub const NO_ANSWER: &str = "it does not answer";

/// Its errors are reasons for operators. The caller sets the timeouts.
#[derive(Debug)]
pub struct ServerConnection {
    stream: TcpStream,
    endpoint: Endpoint,
    input: Vec<u8>,
    knows_features: bool,
    is_stopping: bool,
}

impl ServerConnection {
    /// Connects and logs in. If the name no longer resolves, only the server that was `checked` last is accepted.
    pub async fn open(
        resolver: &Resolver,
        address: &HostPort,
        login: &TarantoolConfig,
        checked: Option<&Endpoint>,
    ) -> Result<Self, String> {
        let resolved = resolver.look_up(&address.to_string()).await.map_err(reason)?;
        let mut stream = connect(&resolved.addrs).await.map_err(reason)?;
        stream.set_nodelay(true).map_err(reason)?;
        descriptors::keep_alive(&stream, KEEPALIVE).map_err(reason)?;
        let mut greeting = [0; GREETING_BYTES];
        stream.read_exact(&mut greeting).await.map_err(reason)?;
        let salt = Salt::of_greeting(&greeting).ok_or(NOT_TARANTOOL)?;
        let endpoint = Endpoint { uuid: uuid_of_greeting(&greeting), address: stream.peer_addr().map_err(reason)? };
        if resolved.is_stale && checked.is_none_or(|checked| checked.uuid != endpoint.uuid) {
            return Err(UNKNOWN_AT_STALE_ADDRESS.to_owned());
        }
        let mut connection =
            Self { stream, endpoint, input: Vec::new(), knows_features: knows_features(&greeting), is_stopping: false };
        connection.exchange("the login", kind::AUTH, &salt.login(login)).await?;
        Ok(connection)
    }

    /// Returns the server's features, and watches for its shutdown if it can announce that.
    pub async fn negotiate(&mut self) -> Result<Features, String> {
        if !self.knows_features {
            return Ok(Features::default());
        }
        let features = Features::parse(&self.exchange("ID", kind::ID, &Features::WATCHERS.body()).await?);
        if features.has_watchers() {
            self.stream.write_all(&shutdown::watch_request()).await.map_err(reason)?;
        }
        Ok(features)
    }

    pub const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether the server has announced its shutdown, and waits for this connection to close.
    pub const fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    pub async fn info(&mut self) -> Result<ServerInfo, String> {
        let body = self.exchange("box.info", kind::CALL, &ServerInfo::request()).await?;
        Ok(ServerInfo { endpoint: Some(self.endpoint.clone()), ..ServerInfo::parse(&body).ok_or(NOT_TARANTOOL)? })
    }

    pub fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Returns the body of the reply.
    async fn exchange(&mut self, what: &str, kind: u32, body: &[u8]) -> Result<Vec<u8>, String> {
        self.stream.write_all(&Frame::new(kind, 0, body).to_request()).await.map_err(reason)?;
        loop {
            match self.next_frame().await? {
                (kind::OK, body) => return Ok(body),
                (kind::EVENT, body) if shutdown::is_announced(&body) => self.is_stopping = true,
                (kind::EVENT, _) => self.stream.write_all(&shutdown::watch_request()).await.map_err(reason)?,
                (kind, body) => {
                    let text = Frame::new(kind, 0, &body).error_text().ok_or(NOT_TARANTOOL)?;
                    return Err(format!("it refuses {what}: {}", text.replace(char::is_control, " ")));
                }
            }
        }
    }

    /// Returns its type and its body.
    async fn next_frame(&mut self) -> Result<(u32, Vec<u8>), String> {
        loop {
            let mut rest = &self.input[..];
            if let Some(frame) = Frame::split(&mut rest, ANSWER_BYTES_MAX).map_err(|_| NOT_TARANTOOL)? {
                let frame = (frame.kind, frame.body.to_vec());
                self.input.drain(..self.input.len() - rest.len());
                return Ok(frame);
            }
            self.input.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.input).await.map_err(reason)? == 0 {
                return Err(CLOSED.to_owned());
            }
        }
    }
}

fn reason(error: io::Error) -> String {
    if error.kind() == ErrorKind::UnexpectedEof { CLOSED.to_owned() } else { os_reason(&error) }
}

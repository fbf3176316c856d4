//! A connection to a server with one request at a time: for the login of a link, for heartbeats, and for `status`.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::net::{Resolver, connect, descriptors};
use crate::protocol::prose::os_reason;
use crate::protocol::tarantool::frame::Frame;
use crate::protocol::tarantool::info::ServerInfo;
use crate::protocol::tarantool::kind;
use crate::protocol::tarantool::login::{GREETING_BYTES, Salt};
use crate::topology::HostPort;
use crate::topology::config::TarantoolConfig;

/// A call has no deadline, so only TCP can notice that its server's machine is gone.
const KEEPALIVE: Duration = Duration::from_secs(30);
const ANSWER_BYTES_MAX: usize = 1 << 20;
const NOT_TARANTOOL: &str = "it is not the binary port of a Tarantool server";
const CLOSED: &str = "it closed the connection";
pub const NO_ANSWER: &str = "it does not answer";

/// Its errors are reasons for operators. The caller sets the timeouts.
#[derive(Debug)]
pub struct ServerConnection(TcpStream);

impl ServerConnection {
    /// Connects and logs in.
    pub async fn open(resolver: &Resolver, address: &HostPort, login: &TarantoolConfig) -> Result<Self, String> {
        let addresses = resolver.look_up(&address.to_string()).await.map_err(reason)?;
        let mut stream = connect(&addresses).await.map_err(reason)?;
        stream.set_nodelay(true).map_err(reason)?;
        descriptors::keep_alive(&stream, KEEPALIVE).map_err(reason)?;
        let mut greeting = [0; GREETING_BYTES];
        stream.read_exact(&mut greeting).await.map_err(reason)?;
        let salt = Salt::of_greeting(&greeting).ok_or(NOT_TARANTOOL)?;
        let mut connection = Self(stream);
        connection.exchange("the login", kind::AUTH, &salt.login(login)).await?;
        Ok(connection)
    }

    pub async fn info(&mut self) -> Result<ServerInfo, String> {
        let body = self.exchange("box.info", kind::CALL, &ServerInfo::request()).await?;
        Ok(ServerInfo::parse(&body).ok_or(NOT_TARANTOOL)?)
    }

    pub fn into_stream(self) -> TcpStream {
        self.0
    }

    /// Returns the body of the reply.
    async fn exchange(&mut self, what: &str, kind: u32, body: &[u8]) -> Result<Vec<u8>, String> {
        self.0.write_all(&Frame::new(kind, 0, body).to_request()).await.map_err(reason)?;
        let mut input = Vec::with_capacity(4096);
        loop {
            if self.0.read_buf(&mut input).await.map_err(reason)? == 0 {
                return Err(CLOSED.to_owned());
            }
            let Some(reply) = Frame::split(&mut &input[..], ANSWER_BYTES_MAX).map_err(|_| NOT_TARANTOOL)? else {
                continue;
            };
            if reply.kind == kind::OK {
                return Ok(reply.body.to_vec());
            }
            let text = reply.error_text().ok_or(NOT_TARANTOOL)?;
            return Err(format!("it refuses {what}: {}", text.replace(char::is_control, " ")));
        }
    }
}

fn reason(error: io::Error) -> String {
    if error.kind() == ErrorKind::UnexpectedEof { CLOSED.to_owned() } else { os_reason(&error) }
}

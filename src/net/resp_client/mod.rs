//! A blocking RESP2 client, with optional authentication and TLS. The importer uses it on its own threads; `status` and `balance` reach it
//! through [`Endpoint::run`].

pub mod server_info;

use std::io::{self, BufRead, BufReader, Read, Take, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustls::ClientConnection;

use super::tls::TlsClient;
use super::{Clock, Moment};
use crate::protocol::numbers::parse_i64;
use crate::protocol::prose::{login_refusal, os_reason};
use crate::protocol::resp::reply_scan::ReplyScan;
use crate::protocol::resp::request::write_array;

const BUFFER_BYTES: usize = 256 << 10;
const LINE_BYTES_MAX: u64 = 64 << 10;
const DEPTH_MAX: usize = 16;
/// A server's address, credentials and TLS settings.
#[derive(Clone)]
pub struct Endpoint {
    /// `host:port`.
    pub address: String,
    /// The arguments of `AUTH`, if any.
    pub login: Vec<Vec<u8>>,
    /// `None` for a plaintext connection.
    pub tls: Option<Arc<TlsClient>>,
    pub limits: Limits,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The timeout for connecting to one address.
    pub connect: Duration,
    /// The timeout for each read and write.
    pub silence: Duration,
    /// No further read starts once a reply has taken this long.
    pub reply_time: Duration,
    /// The maximum size of a reply.
    pub reply_bytes: usize,
}

/// A RESP2 reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RespValue {
    Text(Vec<u8>),
    Integer(i64),
    Nil,
    Error(String),
    List(Vec<Self>),
}

/// A server's error reply, as an error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ErrorReply(pub String);

/// A connection that supports pipelining.
pub struct RespConnection {
    /// The raw input, for callers that read something other than RESP replies.
    pub input: BufReader<Transport>,
    limits: Limits,
    unsent: Vec<u8>,
    /// The database that is selected after all requests queued so far.
    database: u32,
}

/// A socket, or TLS over one.
pub struct Transport {
    socket: TcpStream,
    tls: Option<ClientConnection>,
    clock: Clock,
    /// When the current reply is overdue.
    deadline: Option<Moment>,
}

impl Read for Transport {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            _ if self.deadline.is_some_and(|deadline| self.clock.now() >= deadline) => {
                Err(io::ErrorKind::TimedOut.into())
            }
            Some(tls) => rustls::Stream::new(tls, &mut self.socket).read(bytes),
            None => self.socket.read(bytes),
        }
    }
}

impl Transport {
    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return self.socket.write_all(bytes) };
        let mut stream = rustls::Stream::new(tls, &mut self.socket);
        stream.write_all(bytes).and_then(|()| stream.flush())
    }
}

impl Endpoint {
    /// Connects and runs `talk` on its own thread, for async callers. A runtime would wait for a `spawn_blocking` task at exit, even after
    /// its caller has timed out.
    pub async fn run<T: Send + 'static>(
        self,
        talk: impl FnOnce(&mut RespConnection) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let work = move || drop(sender.send(self.connect().and_then(|mut connection| talk(&mut connection))));
        std::thread::Builder::new().name("pontoon-resp".to_owned()).spawn(work)?;
        receiver.await?
    }

    /// Another server with the same credentials and TLS settings. Its certificate may be for the first server's name.
    pub fn at(&self, address: &str) -> Self {
        Self { address: address.to_owned(), ..self.clone() }
    }

    /// Connects and authenticates.
    pub fn connect(&self) -> Result<RespConnection> {
        let mut connection = self.open().with_context(|| format!("no connection to {}", self.address))?;
        if !self.login.is_empty() {
            let words: Vec<&[u8]> = [&b"AUTH"[..]].into_iter().chain(self.login.iter().map(Vec::as_slice)).collect();
            let reply = connection.ask(&words).map_err(without_arguments);
            reply.with_context(|| format!("login failed at {}", self.address))?;
        }
        Ok(connection)
    }

    fn open(&self) -> Result<RespConnection> {
        let mut socket = Err(io::Error::other("its name has no address"));
        for address in self.address.to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, self.limits.connect));
        }
        let mut socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(self.limits.silence))?;
        socket.set_write_timeout(Some(self.limits.silence))?;
        let tls = self.tls.as_ref().map(|client| client.handshake(&self.address, &mut socket));
        let tls = tls.transpose().context("the TLS handshake failed")?;
        let transport = Transport { socket, tls, clock: Clock::system(), deadline: None };
        let input = BufReader::with_capacity(BUFFER_BYTES.min(self.limits.reply_bytes), transport);
        Ok(RespConnection { input, limits: self.limits, unsent: Vec::new(), database: 0 })
    }
}

/// A server that does not know `AUTH` quotes the password in its error.
fn without_arguments(mut error: anyhow::Error) -> anyhow::Error {
    if let Some(ErrorReply(text)) = error.downcast_mut() {
        text.truncate(login_refusal(text).len());
    }
    error
}

impl RespConnection {
    /// Queues a request. Queued requests are sent before the next reply is read.
    pub fn push(&mut self, words: &[impl AsRef<[u8]>]) {
        write_array(&mut self.unsent, words.iter().map(AsRef::as_ref));
    }

    /// Queues an already encoded request.
    pub fn push_encoded(&mut self, request: &[u8]) {
        self.unsent.extend_from_slice(request);
    }

    /// Queues a `SELECT` unless that database is already selected. Returns whether it queued one.
    pub fn push_select(&mut self, database: u32) -> bool {
        let is_other = std::mem::replace(&mut self.database, database) != database;
        if is_other {
            self.push(&["SELECT", &database.to_string()]);
        }
        is_other
    }

    /// Sends the queued requests.
    pub fn flush(&mut self) -> io::Result<()> {
        if !self.unsent.is_empty() {
            self.input.get_mut().send(&self.unsent)?;
            self.unsent.clear();
        }
        Ok(())
    }

    /// Reads the next reply, even an error reply.
    pub fn reply(&mut self) -> io::Result<RespValue> {
        self.flush()?;
        self.read_limited(|input| read_value(input, 0))
    }

    /// Reads the next reply without decoding it. Unlike [`reply`](Self::reply), this does not send the queued requests.
    pub fn raw_reply(&mut self) -> io::Result<Vec<u8>> {
        let (mut reply, mut scan) = (Vec::new(), ReplyScan::default());
        self.read_limited(|input| {
            loop {
                let had = reply.len();
                match input.fill_buf() {
                    // Stopping and continuing the process interrupts a read that has a timeout.
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    bytes => reply.extend_from_slice(bytes?),
                }
                let end = scan.end(&reply).map_err(|_| not_resp())?;
                input.consume(end.unwrap_or(reply.len()) - had);
                match end {
                    Some(end) => return Ok(reply[..end].to_vec()),
                    None if reply.len() == had => return Err(closed()),
                    None => {}
                }
            }
        })
    }

    fn read_limited<T>(
        &mut self,
        read: impl FnOnce(&mut Take<&mut BufReader<Transport>>) -> io::Result<T>,
    ) -> io::Result<T> {
        let Limits { silence, reply_time, reply_bytes, .. } = self.limits;
        let transport = self.input.get_mut();
        transport.deadline = Some(transport.clock.now() + reply_time);
        let mut input = self.input.by_ref().take(reply_bytes as u64);
        read(&mut input).map_err(|error| match error.kind() {
            _ if input.limit() == 0 => io::Error::new(io::ErrorKind::InvalidData, "its reply is too long"),
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", silence.as_secs()))
            }
            _ => error,
        })
    }

    /// The next reply. An error reply becomes an [`ErrorReply`].
    pub fn success(&mut self) -> Result<RespValue> {
        self.reply()?.or_error()
    }

    /// Sends a request and reads its reply.
    pub fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> Result<RespValue> {
        self.push(words);
        self.success()
    }

    pub fn select(&mut self, database: u32) -> Result<()> {
        if self.push_select(database) {
            self.success()?;
        }
        Ok(())
    }

    pub fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.input.get_ref().socket.set_read_timeout(Some(timeout))
    }
}

impl RespValue {
    pub fn or_error(self) -> Result<Self> {
        if let Self::Error(text) = self { Err(ErrorReply(text).into()) } else { Ok(self) }
    }

    pub fn into_bytes(self) -> Result<Vec<u8>> {
        if let Self::Text(bytes) = self.or_error()? { Ok(bytes) } else { bail!("a reply is not a string") }
    }

    pub fn into_text(self) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.into_bytes()?).into_owned())
    }

    pub fn into_integer(self) -> Result<i64> {
        if let Self::Integer(number) = self.or_error()? { Ok(number) } else { bail!("a reply is not an integer") }
    }

    pub fn into_list(self) -> Result<Vec<Self>> {
        if let Self::List(items) = self.or_error()? { Ok(items) } else { bail!("a reply is not an array") }
    }
}

/// The root cause of a failed exchange, without the address.
pub fn reason(error: &anyhow::Error) -> String {
    error.downcast_ref().map_or_else(|| error.root_cause().to_string(), os_reason)
}

/// Reads a line, without its terminator.
pub fn read_line(input: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    if line.pop() != Some(b'\n') {
        return Err(if line.len() as u64 + 1 < LINE_BYTES_MAX { closed() } else { not_resp() });
    }
    line.pop_if(|byte| *byte == b'\r');
    Ok(line)
}

pub fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection")
}

fn not_resp() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "its reply is not valid RESP")
}

/// Reads one value. Memory grows with the bytes received, not with the lengths that the server claims.
fn read_value(input: &mut impl BufRead, depth: usize) -> io::Result<RespValue> {
    let mut line = read_line(input)?;
    let (&kind, rest) = line.split_first().ok_or_else(not_resp)?;
    match (kind, parse_i64(rest)) {
        (b'+', _) => {
            line.remove(0);
            Ok(RespValue::Text(line))
        }
        (b'-', _) => Ok(RespValue::Error(String::from_utf8_lossy(rest).into_owned())),
        (b':', Some(number)) => Ok(RespValue::Integer(number)),
        (b'$' | b'*', Some(-1)) => Ok(RespValue::Nil),
        (b'$', Some(length @ 0..)) => {
            let mut bytes = Vec::with_capacity((length as usize).min(BUFFER_BYTES));
            if input.take(length as u64).read_to_end(&mut bytes)? < length as usize {
                return Err(closed());
            }
            if read_line(input)?.is_empty() { Ok(RespValue::Text(bytes)) } else { Err(not_resp()) }
        }
        (b'*', Some(count @ 0..)) if depth < DEPTH_MAX => {
            (0..count).map(|_| read_value(input, depth + 1)).collect::<Result<_, _>>().map(RespValue::List)
        }
        _ => Err(not_resp()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_read_and_all_that_is_cut_or_wrong_is_an_error() {
        let whole = b"*5\r\n+OK\r\n$3\r\na\r\n\r\n$-1\r\n:-2\r\n-ERR no\r\n";
        let text = |text: &str| RespValue::Text(text.into());
        let items =
            [text("OK"), text("a\r\n"), RespValue::Nil, RespValue::Integer(-2), RespValue::Error("ERR no".into())];
        assert_eq!(read_value(&mut &whole[..], 0).unwrap(), RespValue::List(items.into()));
        (0..whole.len()).for_each(|end| assert!(read_value(&mut &whole[..end], 0).is_err()));
        for wrong in
            ["$9223372036854775807\r\nab", "*9223372036854775807\r\n", "$1\r\nab\r\n", &"*1\r\n".repeat(99_999)]
        {
            assert!(read_value(&mut wrong.as_bytes(), 0).is_err());
        }
    }

    #[test]
    fn a_failed_login_does_not_quote_the_password() {
        let reply = ErrorReply("ERR unknown command 'AUTH', with args beginning with: 'hunter2'".to_owned());
        assert_eq!(without_arguments(reply.into()).to_string(), "ERR unknown command 'AUTH'");
    }

    #[tokio::test]
    async fn raw_replies_are_split_and_limited_in_size_and_time() {
        let long = format!("${}\r\n{}\r\n", 99, "x".repeat(99));
        for (sent, error) in [
            (long.as_str(), "its reply is too long"),
            ("?\r\n", "its reply is not valid RESP"),
            ("$5\r\nab", "no answer within 1 s"),
        ] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let minute = Duration::from_secs(60);
            let limits =
                Limits { connect: minute, silence: Duration::from_secs(1), reply_time: minute, reply_bytes: 16 };
            let sent = format!("+OK\r\n*2\r\n:1\r\n$1\r\na\r\n{sent}");
            let talk = move |connection: &mut RespConnection| {
                let (mut server, _) = listener.accept()?;
                server.write_all(sent.as_bytes())?;
                assert_eq!(connection.raw_reply()?, b"+OK\r\n");
                assert_eq!(connection.raw_reply()?, b"*2\r\n:1\r\n$1\r\na\r\n");
                Ok(connection.raw_reply()?)
            };
            let failed = Endpoint { address, login: Vec::new(), tls: None, limits }.run(talk).await.unwrap_err();
            assert_eq!(reason(&failed), error);
        }
    }
}

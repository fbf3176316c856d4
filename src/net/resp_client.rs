//! A blocking RESP2 client for the proxy or a Redis server, with optional authentication and TLS.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::cluster_view::os_reason;
use crate::net::tls::{CERTIFICATE_FILES, client_config};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::write_array;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The read and write timeout, which exceeds a proxy's longest deadline.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
const BUFFER_BYTES: usize = 256 << 10;
const LINE_BYTES_MAX: u64 = 64 << 10;
const DEPTH_MAX: usize = 16;
/// The usual locations of the system's CA bundle.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// A server's address, credentials and TLS settings.
#[derive(Clone)]
pub struct Endpoint {
    /// `host:port`.
    pub address: String,
    /// The arguments of `AUTH`, if any.
    login: Vec<Vec<u8>>,
    tls: Option<Arc<ClientConfig>>,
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
pub struct ServerSays(pub String);

/// A connection that supports pipelining.
pub struct RespConnection {
    /// The raw input, for callers that read something other than RESP replies.
    pub input: BufReader<Box<dyn Duplex>>,
    socket: TcpStream,
    unsent: Vec<u8>,
    /// The database that is selected after all requests queued so far.
    pub database: u32,
}

/// A socket, or TLS over one.
pub trait Duplex: Read + Write + Send {}

impl<T: Read + Write + Send> Duplex for T {}

impl Endpoint {
    /// Loads the password and TLS files. With `is_tls` but no directory, the system's CAs are trusted.
    pub fn new(
        address: String,
        user: Option<&str>,
        password_file: Option<&Path>,
        tls: Option<&Path>,
        is_tls: bool,
    ) -> Result<Self> {
        let mut login: Vec<Vec<u8>> = user.into_iter().map(Vec::from).collect();
        if let Some(path) = password_file {
            let mut password = read(path)?;
            while password.pop_if(|byte| matches!(byte, b'\r' | b'\n')).is_some() {}
            login.push(password);
        }
        let tls = (is_tls || tls.is_some()).then(|| tls_config(tls)).transpose()?;
        Ok(Self { address, login, tls })
    }

    /// Another server with the same credentials and TLS settings.
    pub fn at(&self, address: &str) -> Self {
        Self { address: address.to_owned(), ..self.clone() }
    }

    /// Connects and authenticates.
    pub fn connect(&self) -> Result<RespConnection> {
        let mut connection = self.open().with_context(|| format!("no connection to {}", self.address))?;
        if !self.login.is_empty() {
            let words: Vec<&[u8]> = [&b"AUTH"[..]].into_iter().chain(self.login.iter().map(Vec::as_slice)).collect();
            connection.ask(&words).with_context(|| format!("no login at {}", self.address))?;
        }
        Ok(connection)
    }

    fn open(&self) -> Result<RespConnection> {
        let mut socket = Err(io::Error::other("its name has no address"));
        for address in self.address.to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
        }
        let socket = socket?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(SILENCE_MAX))?;
        socket.set_write_timeout(Some(SILENCE_MAX))?;
        let stream: Box<dyn Duplex> = match &self.tls {
            None => Box::new(socket.try_clone()?),
            Some(config) => {
                let host = self.address.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
                let session = ClientConnection::new(config.clone(), ServerName::try_from(host.to_owned())?)?;
                let mut stream = StreamOwned::new(session, socket.try_clone()?);
                stream.conn.complete_io(&mut stream.sock).context("the handshake of TLS failed")?;
                Box::new(stream)
            }
        };
        let input = BufReader::with_capacity(BUFFER_BYTES, stream);
        Ok(RespConnection { input, socket, unsent: Vec::new(), database: 0 })
    }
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

    pub fn flush(&mut self) -> io::Result<()> {
        if !self.unsent.is_empty() {
            self.input.get_mut().write_all(&self.unsent)?;
            self.unsent.clear();
            self.input.get_mut().flush()?;
        }
        Ok(())
    }

    /// Reads the next reply, even an error reply.
    pub fn reply(&mut self) -> io::Result<RespValue> {
        self.flush()?;
        read_value(&mut self.input, 0).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => io::Error::other("no answer within a minute"),
            _ => error,
        })
    }

    /// The next reply. An error reply is a [`ServerSays`].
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

    /// Sets the read timeout.
    pub fn set_patience(&self, patience: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(patience))
    }
}

impl RespValue {
    pub fn or_error(self) -> Result<Self> {
        if let Self::Error(text) = self { Err(ServerSays(text).into()) } else { Ok(self) }
    }

    pub fn into_bytes(self) -> Result<Vec<u8>> {
        if let Self::Text(bytes) = self.or_error()? { Ok(bytes) } else { bail!("an answer is not a text") }
    }

    pub fn into_text(self) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.into_bytes()?).into_owned())
    }

    pub fn into_integer(self) -> Result<i64> {
        if let Self::Integer(number) = self.or_error()? { Ok(number) } else { bail!("an answer is not a number") }
    }

    pub fn into_list(self) -> Result<Vec<Self>> {
        if let Self::List(items) = self.or_error()? { Ok(items) } else { bail!("an answer is not a list") }
    }
}

/// Whether an error reply is transient, so that a retry may succeed.
pub fn is_passing(error: &str) -> bool {
    const CODES: [&str; 10] = [
        "TIMEOUT",
        "UNAVAILABLE",
        "OOM",
        "MISCONF",
        "LOADING",
        "BUSY",
        "NOMASTERLINK",
        "MASTERDOWN",
        "CLUSTERDOWN",
        "TRYAGAIN",
    ];
    CODES.contains(&error.split(' ').next().unwrap_or_default()) || error.starts_with("ERR max number of clients")
}

/// Whether this is a permanent error reply from a server.
pub fn is_refusal(error: &anyhow::Error) -> bool {
    error.downcast_ref::<ServerSays>().is_some_and(|said| !is_passing(&said.0))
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
    io::Error::new(io::ErrorKind::InvalidData, "its answer is not RESP")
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

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| anyhow!("{} cannot be read: {}", path.display(), os_reason(&error)))
}

fn tls_config(directory: Option<&Path>) -> Result<Arc<ClientConfig>> {
    let mut files = [Vec::new(), Vec::new(), Vec::new()];
    if let Some(directory) = directory {
        anyhow::ensure!(directory.is_dir(), "{} is not a directory", directory.display());
        for (bytes, path) in files.iter_mut().zip(CERTIFICATE_FILES.map(|name| directory.join(name))) {
            if path.exists() {
                *bytes = read(&path)?;
            }
        }
    }
    let [chain, key, mut authorities] = files;
    if authorities.is_empty() {
        let found = SYSTEM_AUTHORITIES.iter().map(Path::new).find(|path| path.exists());
        authorities =
            read(found.context("this system has no CA certificates for TLS: name a directory with a ca.crt")?)?;
    }
    let place = directory.map_or("the system's authorities".to_owned(), |directory| directory.display().to_string());
    client_config(&chain, &key, &authorities).context(place)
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
}

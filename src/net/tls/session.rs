//! One TLS connection without its socket, which the caller passes to each call. `WouldBlock` has its usual meaning.
//!
//! Invariants: a read makes at most one socket call, so no sender can monopolize a thread. At most [`SEALED_BYTES_MAX`] bytes are buffered
//! here for sending, so the connection's owner stays in control of backpressure.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::{
    AlertDescription, CertificateError, ClientConnection, Connection, Error, PeerMisbehaved, ServerConnection,
};

use super::record_budget::RecordBudget;
use super::{Fingerprint, LinkKey, TlsClient, TlsCredentials};

/// The most that may be read from a connection before it is known to be TLS. rustls accepts this much in one call.
pub const FIRST_READ_BYTES: usize = 4096;
/// The most that a peer may send during a handshake. A chain of four large certificates is 8 KiB.
pub(super) const HANDSHAKE_BYTES_MAX: usize = 32 * 1024;
/// The maximum number of encrypted bytes buffered for sending.
const SEALED_BYTES_MAX: usize = 64 * 1024;
/// The maximum size of one socket read. rustls alone would read only 4 KiB at a time.
const READ_BYTES_MAX: usize = 256 * 1024;

pub struct TlsSession {
    connection: Connection,
    key: Option<Fingerprint>,
    /// The settings of a connection to a server that presents a certificate.
    client: Option<Arc<TlsClient>>,
    handshake_bytes: usize,
    /// Decrypted bytes that did not fit in the caller's buffer.
    surplus: VecDeque<u8>,
    /// Whether the peer has finished sending.
    is_ended: bool,
    /// Whether the last read left nothing in the socket.
    is_drained: bool,
    /// The bytes of a [write](Self::write) that are encrypted, but not yet reported as written.
    sealed_bytes: usize,
    budget: RecordBudget,
}

impl std::fmt::Debug for TlsSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsSession").field("key", &self.key).finish_non_exhaustive()
    }
}

impl TlsSession {
    pub(super) fn new(connection: impl Into<Connection>, key: Option<Fingerprint>) -> Box<Self> {
        let (mut connection, surplus) = (connection.into(), VecDeque::new());
        connection.set_buffer_limit(Some(SEALED_BYTES_MAX));
        Box::new(Self {
            connection,
            key,
            client: None,
            handshake_bytes: 0,
            surplus,
            is_ended: false,
            is_drained: false,
            sealed_bytes: 0,
            budget: RecordBudget::default(),
        })
    }

    pub(super) fn of_client(connection: ClientConnection, client: Arc<TlsClient>) -> Box<Self> {
        let mut session = Self::new(connection, None);
        session.client = Some(client);
        session
    }

    /// Creates the connecting end of a link.
    ///
    /// # Errors
    /// The system cannot provide random bytes.
    pub fn connect(key: &LinkKey) -> io::Result<Box<Self>> {
        // Links do not use server names, and an IP address is not sent as SNI.
        let connection = ClientConnection::new(key.connecting.clone(), Ipv4Addr::UNSPECIFIED.into());
        Ok(Self::new(connection.map_err(|error| explained(&error))?, Some(key.fingerprint)))
    }

    /// Creates the server end for a client. `first` is what was already read, at most [`FIRST_READ_BYTES`]. No cryptography runs yet.
    /// Fails if the process has no certificate.
    pub fn accept(credentials: &TlsCredentials, mut first: &[u8]) -> io::Result<Box<Self>> {
        let mut connection = ServerConnection::new(credentials.client_config()?).map_err(|error| explained(&error))?;
        while !first.is_empty() && connection.read_tls(&mut first)? > 0 {}
        Ok(Self::new(connection, None))
    }

    /// The fingerprint of the secret that a link's handshake authenticates with.
    pub const fn key(&self) -> Option<Fingerprint> {
        self.key
    }

    /// The common name (CN) in the certificate that the peer has proved to own. Of several, the first counts, as in Redis.
    pub fn peer_common_name(&self) -> Option<String> {
        assert!(!self.connection.is_handshaking(), "a certificate is unproven until the handshake ends");
        super::certificate::common_name(self.connection.peer_certificates()?.first()?)
    }

    /// Whether the client has presented a certificate, which the handshake has then verified.
    pub fn has_peer_certificate(&self) -> bool {
        assert!(!self.connection.is_handshaking(), "a certificate is unproven until the handshake ends");
        self.connection.peer_certificates().is_some_and(|chain| !chain.is_empty())
    }

    /// Advances the handshake as far as the socket allows. `Ok` means that it is complete and fully sent.
    ///
    /// # Errors
    /// `WouldBlock`, or the failure, worded for operators.
    pub fn handshake(&mut self, mut socket: impl Read + Write) -> io::Result<()> {
        loop {
            if let Err(error) = self.connection.process_new_packets() {
                // Send the alert, in case the peer is still connected.
                let _ = self.send(&mut socket);
                return Err(match (&self.connection, &error) {
                    _ if let Some(client) = &self.client => client.explain(&error),
                    (Connection::Client(_), Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
                        io::Error::other("it has no secret")
                    }
                    _ => explained(&error),
                });
            }
            self.send(&mut socket)?;
            if !self.connection.is_handshaking() {
                self.budget = RecordBudget::of(self.connection.negotiated_cipher_suite());
                self.take_decrypted(&mut []);
                return Ok(());
            }
            count_handshake(&mut self.handshake_bytes, self.connection.read_tls(&mut socket)?)?;
        }
    }

    /// Reads and decrypts. Returns zero at end of file, even without `close_notify`, because RESP and frames carry their own lengths.
    /// A client's input also ends once the session [is worn out](Self::is_worn_out), so that its last requests are still answered.
    ///
    /// # Errors
    /// `WouldBlock` if no record is complete yet, though the socket may [have more](Self::is_drained). Any other error is fatal.
    pub fn read(&mut self, receive: impl FnOnce(&mut [u8]) -> io::Result<usize>, out: &mut [u8]) -> io::Result<usize> {
        thread_local! {
            static RECORDS: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES_MAX]);
        }
        if self.is_worn_out() && matches!(self.connection, Connection::Server(_)) {
            return Ok(0);
        }
        if self.has_input() {
            let count = self.surplus.read(out)?;
            if self.surplus.is_empty() {
                self.surplus = VecDeque::new();
            }
            // More may have arrived since the last socket read.
            self.is_drained = false;
            return Ok(count);
        }
        RECORDS.with_borrow_mut(|records| {
            let room = out.len().clamp(FIRST_READ_BYTES, READ_BYTES_MAX);
            let received = receive(&mut records[..room]);
            self.is_drained = received.as_ref().map_or(true, |count| *count < room);
            let (mut rest, mut count) = (&records[..received?], 0);
            self.is_ended = rest.is_empty();
            while !rest.is_empty() && self.connection.read_tls(&mut rest)? > 0 {
                self.connection.process_new_packets().map_err(|error| failed_after_handshake(&error))?;
                count += self.take_decrypted(&mut out[count..]);
            }
            if count == 0 && !self.is_ended { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
        })
    }

    fn take_decrypted(&mut self, out: &mut [u8]) -> usize {
        let (mut reader, mut count) = (self.connection.reader(), 0);
        while let Ok(record) = reader.fill_buf() {
            let length = record.len();
            if length == 0 {
                self.is_ended = true;
                break;
            }
            let (fitting, surplus) = record.split_at(length.min(out.len() - count));
            out[count..count + fitting.len()].copy_from_slice(fitting);
            count += fitting.len();
            self.surplus.extend(surplus);
            reader.consume(length);
        }
        count
    }

    /// Whether a read can return without reading the socket.
    pub fn has_input(&self) -> bool {
        !self.surplus.is_empty() || self.is_ended
    }

    /// Whether the last read consumed all input, both buffered and in the socket.
    pub fn is_drained(&self) -> bool {
        self.is_drained && !self.has_input()
    }

    /// Encrypts and sends. Bytes count as written once the socket has them. After `WouldBlock`, the next write must start with the same
    /// bytes.
    pub fn write(&mut self, mut socket: impl Write, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.sealed_bytes == 0 {
            self.send(&mut socket)?;
            self.sealed_bytes = self.seal(slices)?;
        }
        self.send(socket)?;
        Ok(std::mem::take(&mut self.sealed_bytes))
    }

    /// Encrypts as much as the buffer allows, and returns how much. The result must then be [sent](Self::send).
    pub fn seal(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let count = self.connection.writer().write_vectored(slices)?;
        self.budget.spend(count);
        Ok(count)
    }

    /// Whether the session may send only a few more records, so that the connection must end once its replies are delivered.
    pub const fn is_worn_out(&self) -> bool {
        self.budget.is_low()
    }

    /// Sends all buffered ciphertext.
    pub fn send(&mut self, mut socket: impl Write) -> io::Result<()> {
        while self.has_output() {
            if self.connection.write_tls(&mut socket)? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    pub fn has_output(&self) -> bool {
        self.connection.wants_write()
    }

    /// Sends `close_notify`, if the socket accepts it. OpenSSL 3 treats a close without it as an error.
    pub fn close(&mut self, socket: impl Write) {
        self.connection.send_close_notify();
        let _ = self.send(socket);
    }
}

/// Adds a read to a handshake's byte count. Fails at end of file, or if the handshake is too large.
pub(super) fn count_handshake(sum: &mut usize, count: usize) -> io::Result<()> {
    *sum += count;
    match count {
        0 => Err(io::Error::new(ErrorKind::UnexpectedEof, "it closed the connection")),
        _ if *sum > HANDSHAKE_BYTES_MAX => Err(io::Error::other("its handshake is longer than 32 KiB")),
        _ => Ok(()),
    }
}

fn failed_after_handshake(error: &Error) -> io::Error {
    // Keys are updated every 2^23 records, and rustls accepts 32 updates in a row.
    if *error == Error::PeerMisbehaved(PeerMisbehaved::TooManyKeyUpdateRequests) {
        tracing::warn!(
            "closing a TLS 1.3 connection that has sent no data for 32 key updates: make subscribers send PING"
        );
    }
    explained(error)
}

/// Rewords common TLS errors so that they say what to fix.
pub(super) fn explained(error: &Error) -> io::Error {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateUnknown, UnknownCA};
    io::Error::other(match error {
        Error::NoCertificatesPresented => "it presented no certificate",
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "its certificate is not signed by an authority in ca.crt that is a valid CA"
        }
        Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "its certificate has expired"
        }
        Error::InvalidCertificate(CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }) => {
            "its certificate is not yet valid: check the clocks"
        }
        Error::AlertReceived(UnknownCA | BadCertificate | CertificateUnknown) => {
            "it does not trust this process's certificate"
        }
        Error::AlertReceived(CertificateExpired) => "it reports that this process's certificate has expired",
        Error::Other(other) => return io::Error::other(other.to_string()),
        _ => return io::Error::other(error.to_string()),
    })
}

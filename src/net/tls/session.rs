//! One TLS connection without its socket, which each call is lent. `WouldBlock` means what it means of a socket.
//!
//! Invariants: a read asks the socket once at most, so no sender holds a thread. At most [`SEALED_BYTES_MAX`] wait here to be sent, so
//! the limits on what waits for a connection stay with its owner.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::net::Ipv4Addr;

use rustls::{AlertDescription, CertificateError, ClientConnection, Connection, Error, ServerConnection};

use super::{Fingerprint, LinkKey, TlsCredentials};

/// So many bytes may be read of a connection before it is known to be TLS: rustls takes them at once.
pub const FIRST_READ_BYTES: usize = 4096;
/// Bytes that the other end may send for a handshake. A chain of four large certificates has 8 KiB.
pub(super) const HANDSHAKE_BYTES_MAX: usize = 32 * 1024;
/// Bytes that are encrypted ahead of the socket.
const SEALED_BYTES_MAX: usize = 64 * 1024;
/// Bytes that one read takes off the socket. rustls by itself would ask for 4 KiB at a time.
const READ_BYTES_MAX: usize = 256 * 1024;

/// See the module.
pub struct TlsSession {
    connection: Connection,
    key: Option<Fingerprint>,
    handshake_bytes: usize,
    /// Decrypted bytes for which a read had no room.
    surplus: VecDeque<u8>,
    /// Whether the other end has said that it sends no more.
    is_ended: bool,
    /// Whether the last read left nothing in the socket.
    is_drained: bool,
    /// Bytes of a [write](Self::write) that are encrypted and not reported yet.
    sealed_bytes: usize,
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
            handshake_bytes: 0,
            surplus,
            is_ended: false,
            is_drained: false,
            sealed_bytes: 0,
        })
    }

    /// The connecting end of a link.
    ///
    /// # Errors
    /// The system gives no random bytes.
    pub fn connect(key: &LinkKey) -> io::Result<Box<Self>> {
        // Names mean nothing to links, and an address is not sent.
        let connection = ClientConnection::new(key.connecting.clone(), Ipv4Addr::UNSPECIFIED.into());
        Ok(Self::new(connection.map_err(|error| explained(&error))?, Some(key.fingerprint)))
    }

    /// The end that meets a client, of which [`FIRST_READ_BYTES`] at most were read. Nothing is computed yet.
    ///
    /// # Errors
    /// The process has no certificate.
    pub fn accept(credentials: &TlsCredentials, mut first: &[u8]) -> io::Result<Box<Self>> {
        let mut connection = ServerConnection::new(credentials.client_config()?).map_err(|error| explained(&error))?;
        while !first.is_empty() && connection.read_tls(&mut first)? > 0 {}
        Ok(Self::new(connection, None))
    }

    /// The secret that the handshake of a link proves.
    pub const fn key(&self) -> Option<Fingerprint> {
        self.key
    }

    /// Takes the handshake as far as the socket allows. `Ok`: it is done, and nothing of it is left to send.
    ///
    /// # Errors
    /// `WouldBlock`, or why it failed, in words for operators.
    pub fn handshake(&mut self, mut socket: impl Read + Write) -> io::Result<()> {
        loop {
            if let Err(error) = self.connection.process_new_packets() {
                // An alert tells the other end why, if it still listens.
                let _ = self.send(&mut socket);
                return Err(match (&self.connection, &error) {
                    (Connection::Client(_), Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
                        io::Error::other("it has no secret")
                    }
                    _ => explained(&error),
                });
            }
            self.send(&mut socket)?;
            if !self.connection.is_handshaking() {
                self.take_decrypted(&mut []);
                return Ok(());
            }
            count_handshake(&mut self.handshake_bytes, self.connection.read_tls(&mut socket)?)?;
        }
    }

    /// Decrypts what has come. Zero is the end, whether the other side announced it or not: RESP and frames say their own lengths.
    ///
    /// # Errors
    /// `WouldBlock` where no record is whole yet, though the socket may [have more](Self::is_drained). Else the connection is broken.
    pub fn read(&mut self, receive: impl FnOnce(&mut [u8]) -> io::Result<usize>, out: &mut [u8]) -> io::Result<usize> {
        thread_local! {
            static RECORDS: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES_MAX]);
        }
        if self.has_input() {
            let count = self.surplus.read(out)?;
            if self.surplus.is_empty() {
                self.surplus = VecDeque::new();
            }
            // More may have come since the socket was asked.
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
                self.connection.process_new_packets().map_err(|error| explained(&error))?;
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

    /// Whether a read finds something without the socket.
    pub fn has_input(&self) -> bool {
        !self.surplus.is_empty() || self.is_ended
    }

    /// Whether the last read took all there was, here and in the socket.
    pub fn is_drained(&self) -> bool {
        self.is_drained && !self.has_input()
    }

    /// Writes as to a socket: bytes count when they have left. After `WouldBlock` the next write has to begin with the same bytes.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn write(&mut self, mut socket: impl Write, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.sealed_bytes == 0 {
            self.send(&mut socket)?;
            self.sealed_bytes = self.seal(slices)?;
        }
        self.send(socket)?;
        Ok(std::mem::take(&mut self.sealed_bytes))
    }

    /// Encrypts as much as may wait here; returns how much. It has to be [sent](Self::send).
    ///
    /// # Errors
    /// The connection is broken.
    pub fn seal(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.connection.writer().write_vectored(slices)
    }

    /// Sends all that is encrypted.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn send(&mut self, mut socket: impl Write) -> io::Result<()> {
        while self.has_output() {
            if self.connection.write_tls(&mut socket)? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Whether something waits to be sent.
    pub fn has_output(&self) -> bool {
        self.connection.wants_write()
    }

    /// Announces the end, if the socket takes that. OpenSSL 3 calls an end without it an error.
    pub fn close(&mut self, socket: impl Write) {
        self.connection.send_close_notify();
        let _ = self.send(socket);
    }
}

/// Adds a read to the bytes of a handshake.
pub(super) fn count_handshake(sum: &mut usize, count: usize) -> io::Result<()> {
    *sum += count;
    match count {
        0 => Err(io::Error::new(ErrorKind::UnexpectedEof, "it closed the connection")),
        _ if *sum > HANDSHAKE_BYTES_MAX => Err(io::Error::other("its handshake is longer than 32 KiB")),
        _ => Ok(()),
    }
}

/// The usual mistakes in words that say what to mend.
pub(super) fn explained(error: &Error) -> io::Error {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateUnknown, UnknownCA};
    io::Error::other(match error {
        Error::NoCertificatesPresented => "it showed no certificate",
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "its certificate is not signed by an authority in ca.crt"
        }
        Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "its certificate has expired"
        }
        Error::AlertReceived(UnknownCA | BadCertificate | CertificateUnknown) => {
            "it does not trust this process's certificate"
        }
        Error::AlertReceived(CertificateExpired) => "it says that this process's certificate has expired",
        Error::Other(other) => return io::Error::other(other.to_string()),
        _ => return io::Error::other(error.to_string()),
    })
}

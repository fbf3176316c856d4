//! A minimal client connection to one instance of a Redis Cluster.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster_view::os_reason;
use crate::protocol::resp::reply_scan::reply_end;

/// The timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a reply.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum reply size, many times that of `CLUSTER NODES` for a thousand instances.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The arguments of `AUTH`.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// `None` for the default user.
    pub username: Option<String>,
    /// `None` skips authentication.
    pub password: Option<String>,
}

/// A connection to one instance.
pub struct InstanceConnection {
    stream: TcpStream,
    unread: Vec<u8>,
}

impl InstanceConnection {
    /// Connects and authenticates.
    ///
    /// # Errors
    /// A human-readable reason for the failure.
    pub async fn open(addr: &str, login: &Credentials) -> Result<Self, String> {
        let stream = match timeout(CONNECT_TIMEOUT, TcpStream::connect(addr)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return Err(os_reason(&error)),
            Err(_) => return Err("no connection within 1 s".to_owned()),
        };
        let mut line = Self { stream, unread: Vec::new() };
        if let Some(password) = &login.password {
            let words: Vec<&str> =
                ["AUTH"].into_iter().chain(login.username.as_deref()).chain([password.as_str()]).collect();
            line.ask(&words).await?;
        }
        Ok(line)
    }

    /// Sends a command and returns its reply as text.
    ///
    /// # Errors
    /// The instance's error reply, or the reason why no reply arrived.
    pub async fn ask(&mut self, words: &[&str]) -> Result<String, String> {
        text(&self.reply(words).await?)
    }

    /// Sends a command and returns the raw reply, even an error reply.
    ///
    /// # Errors
    /// The reason why no reply arrived.
    pub async fn reply(&mut self, words: &[&str]) -> Result<Vec<u8>, String> {
        let mut out = format!("*{}\r\n", words.len());
        for word in words {
            out += &format!("${}\r\n{word}\r\n", word.len());
        }
        match timeout(ANSWER_TIMEOUT, self.exchange(out.as_bytes())).await {
            Ok(answer) => answer,
            Err(_) => Err("no answer within 5 s".to_owned()),
        }
    }

    async fn exchange(&mut self, out: &[u8]) -> Result<Vec<u8>, String> {
        self.stream.write_all(out).await.map_err(|error| os_reason(&error))?;
        loop {
            if let Some(end) = reply_end(&self.unread).map_err(|error| error.to_string())? {
                return Ok(self.unread.drain(..end).collect());
            }
            if self.unread.len() > ANSWER_BYTES_MAX {
                return Err("its reply is unterminated".to_owned());
            }
            match self.stream.read_buf(&mut self.unread).await {
                Ok(0) => return Err("it closed the connection".to_owned()),
                Ok(_) => {}
                Err(error) => return Err(os_reason(&error)),
            }
        }
    }
}

/// Decodes a complete reply as text.
fn text(reply: &[u8]) -> Result<String, String> {
    let line = |reply: &[u8]| String::from_utf8_lossy(&reply[1..]).trim_end_matches("\r\n").to_owned();
    match reply.first() {
        Some(b'+' | b':') => Ok(line(reply)),
        Some(b'-') => Err(line(reply)),
        Some(b'$') => match reply.iter().position(|byte| *byte == b'\n') {
            Some(start) if reply.len() >= start + 3 => {
                Ok(String::from_utf8_lossy(&reply[start + 1..reply.len() - 2]).into_owned())
            }
            _ => Err("it says nothing".to_owned()),
        },
        _ => Err("its answer is not a text".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_read_and_errors_are_errors() {
        assert_eq!(text(b"+OK\r\n"), Ok("OK".to_owned()));
        assert_eq!(text(b"$5\r\na\r\nbc\r\n"), Ok("a\r\nbc".to_owned()));
        assert_eq!(text(b"$0\r\n\r\n"), Ok(String::new()));
        assert_eq!(text(b"-NOAUTH log in\r\n"), Err("NOAUTH log in".to_owned()));
        assert_eq!(text(b"$-1\r\n"), Err("it says nothing".to_owned()));
        assert!(text(b"*1\r\n:1\r\n").is_err());
    }
}

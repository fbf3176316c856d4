//! A client of the memcached text protocol.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::{Cluster, PATIENCE, free_ports, until};

pub struct Client(pub TcpStream);

impl Client {
    pub fn connect(address: &str) -> Self {
        let stream = until("a connection", || TcpStream::connect(address).map_err(|error| error.to_string()));
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(stream)
    }

    /// Sends requests followed by `mn`, and returns everything before the reply to `mn`.
    pub fn ask_bytes(&mut self, requests: &[u8]) -> String {
        self.0.write_all(&[requests, b"mn\r\n"].concat()).unwrap();
        self.try_read_to("MN\r\n")
            .unwrap_or_else(|came| panic!("{:.300?}: only {came:?}", String::from_utf8_lossy(requests)))
    }

    /// Like `ask_bytes`, with `|` for line ends.
    pub fn ask(&mut self, lines: &str) -> String {
        let replies = self.ask_bytes((lines.replace('|', "\r\n") + "\r\n").as_bytes());
        replies.strip_suffix("\r\n").unwrap_or(&replies).replace("\r\n", "|")
    }

    /// What comes before these last bytes.
    pub fn read_to(&mut self, end: &str) -> String {
        self.try_read_to(end).unwrap()
    }

    fn try_read_to(&mut self, end: &str) -> Result<String, String> {
        let (mut all, mut piece) = (Vec::new(), [0; 16 * 1024]);
        while !all.ends_with(end.as_bytes()) {
            let count = self.0.read(&mut piece).unwrap_or(0);
            if count == 0 {
                return Err(String::from_utf8_lossy(&all).into_owned());
            }
            all.extend_from_slice(&piece[..count]);
        }
        Ok(String::from_utf8_lossy(&all[..all.len() - end.len()]).into_owned())
    }

    /// Sends a request and returns everything received until the connection closes.
    pub fn last_words(mut self, request: &[u8]) -> Vec<u8> {
        self.0.write_all(request).unwrap();
        let mut all = Vec::new();
        let ended = self.0.read_to_end(&mut all);
        assert!(ended.is_ok() || ended.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset));
        all
    }

    /// The token of a key that is there.
    pub fn token(&mut self, key: &str) -> u64 {
        let reply = self.ask(&format!("gets {key}"));
        reply.split(['|', ' ']).nth(4).and_then(|token| token.parse().ok()).unwrap_or_else(|| panic!("{key}: {reply}"))
    }
}

/// Starts one more proxy; returns its address for clients of memcached.
pub fn start_proxy(cluster: &mut Cluster, flags: &[&str]) -> String {
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.start_proxy(&[&["--memcached-listen", &address], flags].concat());
    address
}

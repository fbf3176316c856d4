//! A client for tests that spell out a conversation.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use super::PATIENCE;

/// A connection that reads replies and pushes as short texts: `[message news 1]`, `>[invalidate [k]]`.
pub struct Line(pub BufReader<TcpStream>);

impl Line {
    pub fn to(address: &str) -> Self {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(BufReader::new(socket))
    }

    pub fn resp3(address: &str) -> Self {
        let mut line = Self::to(address);
        line.send("HELLO 3").read();
        line
    }

    /// Sends requests with `;` between them in one packet.
    pub fn send(&mut self, requests: &str) -> &mut Self {
        self.0.get_mut().write_all(format!("{}\r\n", requests.replace(';', "\r\n")).as_bytes()).unwrap();
        self
    }

    pub fn read(&mut self) -> String {
        let line = (&mut self.0).lines().next().expect("the connection is open").unwrap();
        match line.split_at(1) {
            ("_", _) | ("$" | "*", "-1") => "nil".to_owned(),
            ("$", _) => (&mut self.0).lines().next().unwrap().unwrap(),
            (kind @ ("*" | ">" | "%" | "~"), count) => {
                let count = count.parse::<usize>().unwrap() * if kind == "%" { 2 } else { 1 };
                let items: Vec<String> = (0..count).map(|_| self.read()).collect();
                format!("{}[{}]", if kind == ">" { ">" } else { "" }, items.join(" "))
            }
            (_, text) => text.to_owned(),
        }
    }

    /// Reads what has `; ` between; of an error its beginning is enough.
    #[track_caller]
    pub fn gets(&mut self, expected: &str) {
        for expected in expected.split("; ") {
            let got = self.read();
            assert!(
                got == expected || expected.starts_with("ERR") && got.starts_with(expected),
                "{got}, not {expected}"
            );
        }
    }
}

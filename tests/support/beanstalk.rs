//! A client of the beanstalkd protocol.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use super::{Cluster, PATIENCE, free_ports, until};

/// Sends lines and reads replies. In both, `|` stands for an inner line break.
pub struct Client(pub BufReader<TcpStream>);

impl Client {
    pub fn connect(address: &str) -> Self {
        let stream = until("a connection", || TcpStream::connect(address).map_err(|error| error.to_string()));
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(BufReader::new(stream))
    }

    pub fn say(&mut self, lines: &str) {
        self.0.get_mut().write_all((lines.replace('|', "\r\n") + "\r\n").as_bytes()).unwrap();
    }

    /// One reply; nothing if the connection is closed.
    pub fn read(&mut self) -> String {
        let mut reply = String::new();
        self.0.read_line(&mut reply).unwrap();
        if ["OK ", "FOUND ", "RESERVED "].iter().any(|word| reply.starts_with(word)) {
            let bytes: u64 = reply.trim_end().rsplit(' ').next().unwrap().parse().unwrap();
            self.0.by_ref().take(bytes + 2).read_to_string(&mut reply).unwrap();
        }
        reply.strip_suffix("\r\n").unwrap_or(&reply).replace("\r\n", "|")
    }

    pub fn ask(&mut self, lines: &str) -> String {
        self.say(lines);
        self.read()
    }

    /// Waits until the statistics contain this line.
    pub fn await_field(&mut self, request: &str, line: &str) {
        until(line, || Some(self.ask(request)).filter(|reply| !reply.lines().any(|it| it == line)).map_or(Ok(()), Err));
    }
}

/// Starts one more proxy; returns its address for clients of beanstalkd.
pub fn start_proxy(cluster: &mut Cluster, flags: &[&str]) -> String {
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.start_proxy(&[&["--beanstalk-listen", &address], flags].concat());
    address
}

//! A client that keeps almost nothing of its replies, so that hundreds of them can read large values at once.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use pontoon::protocol::resp::request::write_array;

use super::shard::Command;

/// Longer than the proxy's deadline.
const REPLY_TIME_MAX: Duration = Duration::from_secs(40);

/// Encoded commands.
#[derive(Clone, Default)]
pub struct Pipeline {
    bytes: Vec<u8>,
    commands: usize,
}

impl Pipeline {
    pub fn of(commands: &[Command]) -> Self {
        let mut pipeline = Self::default();
        for command in commands {
            pipeline.add(&Vec::from_iter(command.iter().map(Vec::as_slice)));
        }
        pipeline
    }

    pub fn add(&mut self, words: &[&[u8]]) {
        write_array(&mut self.bytes, words.iter().copied());
        self.commands += 1;
    }
}

pub struct Client(BufReader<TcpStream>);

impl Client {
    pub fn connect(address: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_TIME_MAX))?;
        stream.set_write_timeout(Some(REPLY_TIME_MAX))?;
        Ok(Self(BufReader::with_capacity(64 << 10, stream)))
    }

    /// Sends commands without reading a reply.
    pub fn send(&self, pipeline: &Pipeline) -> io::Result<()> {
        self.0.get_ref().write_all(&pipeline.bytes)
    }

    /// Sends commands while it reads their replies. Returns the first line of each, such as `+OK` or `$5`.
    pub fn exchange(&mut self, pipeline: &Pipeline) -> io::Result<Vec<String>> {
        let mut sender = self.0.get_ref().try_clone()?;
        std::thread::scope(|scope| {
            // If the proxy closes the connection, the reader reports that.
            scope.spawn(move || drop(sender.write_all(&pipeline.bytes)));
            let replies: io::Result<_> = (0..pipeline.commands).map(|_| self.skip_reply()).collect();
            if replies.is_err() {
                drop(self.0.get_ref().shutdown(Shutdown::Both));
            }
            replies
        })
    }

    /// Returns the first line of the reply to one command.
    pub fn ask(&mut self, words: &[&[u8]]) -> io::Result<String> {
        let mut pipeline = Pipeline::default();
        pipeline.add(words);
        Ok(self.exchange(&pipeline)?.remove(0))
    }

    /// Reads and drops all that arrives while `work` runs, and then closes the connection.
    pub fn discarding_during<R>(mut self, work: impl FnOnce() -> R) -> io::Result<R> {
        let stream = self.0.get_ref().try_clone()?;
        stream.set_read_timeout(None)?;
        std::thread::scope(|scope| {
            scope.spawn(move || drop(io::copy(&mut self.0, &mut io::sink())));
            let result = work();
            // The proxy may have closed it already.
            drop(stream.shutdown(Shutdown::Both));
            Ok(result)
        })
    }

    pub fn skip_reply(&mut self) -> io::Result<String> {
        let mut first = None;
        let mut line = String::new();
        let mut values_left = 1_u64;
        while values_left > 0 {
            line.clear();
            if self.0.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            values_left -= 1;
            match (line.as_bytes()[0], line[1..].trim_end().parse::<u64>()) {
                (b'*', Ok(count)) => values_left += count,
                (b'$', Ok(length)) => drop(io::copy(&mut self.0.by_ref().take(length + 2), &mut io::sink())?),
                _ => {}
            }
            first.get_or_insert_with(|| line.trim_end().to_owned());
        }
        Ok(first.expect("a reply has a line"))
    }
}

/// Lets many clients send the same commands at once, and read all replies. Returns the distinct last replies and errors.
pub fn together(address: &str, clients: u64, pipeline: &Pipeline) -> Vec<String> {
    let start = std::sync::Barrier::new(clients as usize);
    let work = || {
        let client = Client::connect(address);
        start.wait();
        match client.and_then(|mut client| client.exchange(pipeline)) {
            Ok(mut replies) => replies.pop().unwrap_or_default(),
            Err(error) => error.to_string(),
        }
    };
    let mut outcomes: Vec<String> = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..clients).map(|_| scope.spawn(work)));
        threads.into_iter().map(|thread| thread.join().unwrap().chars().take(60).collect()).collect()
    });
    outcomes.sort();
    outcomes.dedup();
    outcomes.truncate(4);
    outcomes
}

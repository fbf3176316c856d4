//! Replies as the checkers take them, with the exact text of errors.

use std::io;
use std::time::Duration;

use crate::checkers::history::Reply;
use crate::support::resp::Client;

/// What comes back for one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Reply(Reply),
    Error(String),
}

pub struct Connection(Client);

impl Connection {
    pub fn open(address: &str, patience: Duration) -> io::Result<Self> {
        Client::open(address, patience).map(Self)
    }

    /// Sends commands at once, without waiting.
    pub fn send(&mut self, commands: &[&[&str]]) -> io::Result<()> {
        self.0.write(commands)
    }

    /// The answer to the oldest command that has none yet.
    pub fn receive(&mut self) -> io::Result<Answer> {
        parse(&self.0.read()?).map(|(answer, _)| answer)
    }

    pub fn ask(&mut self, words: &[&str]) -> io::Result<Answer> {
        self.send(&[words])?;
        self.receive()
    }
}

/// The first of some complete replies, and its length.
fn parse(bytes: &[u8]) -> io::Result<(Answer, usize)> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, String::from_utf8_lossy(bytes).into_owned());
    let end = bytes.windows(2).position(|pair| pair == b"\r\n").ok_or_else(invalid)?;
    let (line, mut after) = (std::str::from_utf8(&bytes[1..end]).map_err(|_| invalid())?, end + 2);
    let number = || line.parse::<i64>().map_err(|_| invalid());
    let reply = match bytes[0] {
        b'-' => return Ok((Answer::Error(line.to_owned()), after)),
        b'+' => Reply::text(line),
        b':' => Reply::Number(number()?),
        b'$' | b'*' if number()? < 0 => Reply::Nil,
        b'$' => {
            let text = bytes[after..][..number()? as usize].to_vec();
            after += text.len() + 2;
            Reply::Text(text)
        }
        b'*' => {
            let element = |_| match parse(&bytes[after..])? {
                (Answer::Reply(reply), length) => {
                    after += length;
                    Ok(reply)
                }
                // None of our transactions can have an error inside.
                (Answer::Error(error), _) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
            };
            Reply::List((0..number()?).map(element).collect::<io::Result<_>>()?)
        }
        _ => return Err(invalid()),
    };
    Ok((Answer::Reply(reply), after))
}

//! A RESP client that shows the exact bytes of replies.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use pontoon::protocol::resp::reply_scan::reply_end;
use pontoon::protocol::resp::request::write_array;

/// How long [`Client::connect`] lets a reply take.
const REPLY_MAX: Duration = Duration::from_secs(60);

pub struct Client {
    stream: TcpStream,
    unread: Vec<u8>,
}

impl Client {
    /// Connects, with this timeout for each read and write.
    pub fn open(address: &str, timeout: Duration) -> io::Result<Self> {
        let address = address.parse().map_err(|_| io::ErrorKind::InvalidInput)?;
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self { stream, unread: Vec::new() })
    }

    /// Connects to a port of this machine.
    pub fn connect(port: u16) -> Self {
        Self::open(&format!("127.0.0.1:{port}"), REPLY_MAX).unwrap()
    }

    /// Sends commands in one write.
    pub fn write<Word: AsRef<[u8]>>(&mut self, commands: &[impl AsRef<[Word]>]) -> io::Result<()> {
        self.stream.write_all(&encode(commands))
    }

    /// The next reply or message.
    pub fn read(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let invalid = |_| io::Error::new(io::ErrorKind::InvalidData, String::from_utf8_lossy(&self.unread));
            if let Some(end) = reply_end(&self.unread).map_err(invalid)? {
                return Ok(self.unread.drain(..end).collect());
            }
            let mut buffer = [0; 64 * 1024];
            match self.stream.read(&mut buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.unread.extend_from_slice(&buffer[..count]),
            }
        }
    }

    /// Sends a pipeline of any length, and returns its replies.
    pub fn exchange(&mut self, commands: &[Vec<Vec<u8>>]) -> Vec<Vec<u8>> {
        let (bytes, mut sender) = (encode(commands), self.stream.try_clone().unwrap());
        let sending = std::thread::spawn(move || sender.write_all(&bytes).expect("the server reads the commands"));
        let replies = commands.iter().map(|_| self.read().expect("a reply")).collect();
        sending.join().unwrap();
        replies
    }

    /// Sends a command whose words are separated by spaces.
    pub fn send(&mut self, line: &str) {
        self.write(&[line.split(' ').collect::<Vec<_>>()]).unwrap();
    }

    /// The next reply, with spaces for its line breaks.
    pub fn reply(&mut self) -> String {
        String::from_utf8_lossy(&self.read().expect("a reply")).trim_end().replace("\r\n", " ")
    }

    pub fn ask(&mut self, line: &str) -> String {
        self.send(line);
        self.reply()
    }

    /// Like `ask`, for words that contain spaces.
    pub fn ask_words(&mut self, words: &[&str]) -> String {
        self.write(&[words]).unwrap();
        self.reply()
    }
}

fn encode<Word: AsRef<[u8]>>(commands: &[impl AsRef<[Word]>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    commands.iter().for_each(|words| write_array(&mut bytes, words.as_ref().iter().map(Word::as_ref)));
    bytes
}

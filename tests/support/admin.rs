//! The admin port of a node or proxy: metrics and health probes.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::until;

/// The whole HTTP response to a `GET`.
fn get(address: &str, path: &str) -> std::io::Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(address)?, String::new());
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")?;
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// What a process serves at `/metrics`.
pub fn metrics(address: &str) -> Option<String> {
    get(address, "/metrics").ok()
}

/// Succeeds on status 200. The error has the response.
pub fn probe(address: &str, path: &str) -> Result<(), String> {
    let response = get(address, path).map_err(|error| error.to_string())?;
    if response.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(response) }
}

/// The value of the metric whose line starts with `line`.
pub fn metric(address: &str, line: &str) -> Option<u64> {
    metrics(address)?.lines().find_map(|l| l.strip_prefix(line))?.trim().parse().ok()
}

/// Waits for a 503 with these words.
pub fn await_unready(address: &str, path: &str, words: &str) {
    until(words, || match probe(address, path) {
        Err(answer) if answer.contains(" 503 ") && answer.contains(words) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

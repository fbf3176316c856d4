//! A proxy as a sidecar: the three protocols on Unix sockets.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::support::{Cluster, PATIENCE};

/// Sends a request on a new connection, and returns the first line of the reply.
fn ask(path: &Path, request: &str) -> String {
    let (mut stream, mut line) = (UnixStream::connect(path).unwrap(), String::new());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    BufReader::new(stream).read_line(&mut line).unwrap();
    line
}

#[test]
fn all_protocols_are_served_and_a_killed_proxy_takes_its_sockets_back() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let paths = ["redis", "memcached", "beanstalk"].map(|name| cluster.dir.path().join(name));
    let [redis, memcached, beanstalk] = paths.each_ref().map(|path| path.to_str().unwrap());
    let args = ["--unix-socket", redis, "--memcached-unix-socket", memcached, "--beanstalk-unix-socket", beanstalk];
    for round in 1..=2 {
        cluster.start_proxy(&args);
        assert_eq!(ask(&paths[0], "INCR n\r\n"), format!(":{round}\r\n"));
        assert_eq!(ask(&paths[1], "get n\r\n"), "VALUE n 0 1\r\n");
        assert!(ask(&paths[2], "put 0 0 60 1\r\nx\r\n").starts_with("INSERTED "));
        let second = cluster.run(&["proxy", "--listen", "127.0.0.1:0", "--unix-socket", redis]);
        assert!(String::from_utf8_lossy(&second.stderr).contains("choose another path with --unix-socket"));
        cluster.proxies.pop().unwrap().kill();
    }
    cluster.end();
}

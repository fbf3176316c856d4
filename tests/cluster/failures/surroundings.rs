//! A process's environment: the reader of its log, disks that fill up, and terminals that close.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::support::{Cluster, Process, connect, free_ports, metric, until};

/// A pipe that is full and that nobody reads, and what keeps it open.
fn hanging_pipe(dir: &Path) -> (PathBuf, File) {
    let path = dir.join("pipe");
    let name = std::ffi::CString::new(path.to_str().unwrap()).unwrap();
    // SAFETY: the name ends with a zero and outlives the call.
    assert_eq!(unsafe { libc::mkfifo(name.as_ptr(), 0o600) }, 0);
    let mut options = OpenOptions::new();
    let mut held = options.read(true).write(true).custom_flags(libc::O_NONBLOCK).open(&path).unwrap();
    while held.write(&[b'x'; 4096]).is_ok() {}
    while held.write(b"x").is_ok() {}
    (path, held)
}

#[test]
fn a_log_that_cannot_be_written_and_a_closed_terminal_do_no_harm() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let (pipe, _held) = hanging_pipe(cluster.dir.path());
    let own = cluster.dir.path().join("own.toml");
    for log in [Path::new("/dev/full"), &pipe] {
        fs::copy(cluster.config(), &own).unwrap();
        let admin = format!("127.0.0.1:{}", free_ports(1)[0]);
        let line = ["proxy", "--listen", "127.0.0.1:0", "--admin-listen", &admin, "--config", own.to_str().unwrap()];
        let mut proxy = Process::start(&line, log).unwrap();
        let mut connection = connect(&proxy.address);
        fs::write(&own, "this is told in the log").unwrap();
        until("the file is refused", || match metric(&admin, "pontoon_proxy_config_refused ") {
            Some(1) => Ok(()),
            other => Err(format!("{other:?}")),
        });
        if log != pipe {
            until("a line is lost", || match metric(&admin, "pontoon_proxy_log_lines_lost_total ") {
                Some(1..) => Ok(()),
                other => Err(format!("{other:?}")),
            });
        }
        proxy.signal("HUP");
        redis::cmd("SET").arg("k").arg("v").exec(&mut connection).unwrap();
        proxy.signal("TERM");
        assert_eq!(proxy.wait(), Some(0), "{}", log.display());
    }
    cluster.end();
}

#[test]
fn limits_that_clients_set_have_an_effect_or_are_refused() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let mut connection = cluster.connect();
    let mut set = |name: &str, value: &str| {
        redis::cmd("CONFIG").arg("SET").arg(name).arg(value).exec(&mut connection).map_err(|error| error.to_string())
    };
    assert!(set("maxmemory-clients", "1mb").unwrap_err().contains("CONFIG SET failed"));
    // What frameworks set at their start.
    set("notify-keyspace-events", "Egx").unwrap();
    set("maxclients", "1").unwrap();
    let address = &cluster.proxies[0].address;
    let mut refused = String::new();
    std::net::TcpStream::connect(address).unwrap().read_to_string(&mut refused).unwrap();
    assert_eq!(refused, "-ERR max number of clients reached\r\n");
    set("maxclients", "2").unwrap();
    redis::cmd("PING").exec(&mut connect(address)).unwrap();
    cluster.end();
}

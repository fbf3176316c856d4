//! Operator commands in surroundings that need root or other programs: a terminal, a bind mount, a wrong clock.

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use crate::support::cli::{err, founded, out};
use crate::support::{Cluster, await_text, printed, program};

#[test]
fn top_draws_on_a_terminal_scrolls_and_leaves_it_as_it_was() {
    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let line = format!(
        "stty rows 12 cols 100; stty -g; {} top --config {}; echo ended $?; stty -g",
        program(),
        cluster.config().display()
    );
    let mut script = Command::new("script");
    let mut child =
        script.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut keys, mut screen, mut seen) = (child.stdin.take().unwrap(), child.stdout.take().unwrap(), Vec::new());
    let mut await_screen = |wanted: &[&str]| {
        await_text(wanted, || {
            let mut bytes = [0; 65_536];
            let count = screen.read(&mut bytes).unwrap();
            seen.extend_from_slice(&bytes[..count]);
            String::from_utf8_lossy(&seen).into_owned()
        })
    };
    let first = await_screen(&["CLIENTS  OK", "SLOTS    aaaa", "abbbb", "lines 1 to 11 of"]);
    assert!(!first.contains("EVENTS"), "{first}");
    keys.write_all(b"      ").unwrap();
    await_screen(&["EVENTS"]);
    keys.write_all(b"q").unwrap();
    let modes = first.lines().next().unwrap().trim();
    await_screen(&[&format!("\x1b[?1049lended 0\r\n{modes}")]);
    assert!(child.wait().unwrap().success());
    cluster.end();
}

#[test]
fn reshard_edits_a_file_that_is_mounted_alone_and_asks_nobody_where_it_cannot() {
    let (cluster, home) = founded();
    let alone = home.path("alone.toml");
    std::fs::write(&alone, "").unwrap();
    // Nothing can be renamed onto a mounted file.
    let edit = |mount: &str, weight: &str| {
        let script = format!(
            "mount --bind \"$2\" \"$3\" && {mount} exec \"$1\" reshard set-weight a {weight} --yes --config \"$3\""
        );
        let line = ["-m", "sh", "-c", &script, "sh", program(), &home.config(), &alone];
        Command::new("unshare").args(line).output().expect("mounting needs `unshare`, and root")
    };
    let made = edit("", "3");
    assert_eq!(made.status.code(), Some(0), "{made:?}");
    let text = std::fs::read_to_string(home.config()).unwrap();
    assert!(text.starts_with("version = 6\n") && text.contains("weight = 3") && cluster.version() == 6, "{text}");
    let refused = edit("mount -o remount,ro,bind \"$3\" &&", "4");
    assert_eq!(refused.status.code(), Some(1));
    assert!(err(&refused).lines().last().unwrap().starts_with("nothing was changed: "), "{refused:?}");
    assert_eq!(
        out(&refused),
        text.replace("version = 6", "version = 7").replace("weight = 3", "weight = 4").trim_end()
    );
    assert_eq!((cluster.version(), std::fs::read_to_string(home.config()).unwrap()), (6, text));
}

#[test]
fn a_backup_is_refused_on_a_machine_whose_clock_is_wrong() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let mut next_month = Command::new("faketime");
    next_month.args(["--exclude-monotonic", "-f", "+30d", program(), "backup"]).arg(cluster.data("backup"));
    let output = next_month.arg("--config").arg(cluster.config()).output().expect("this test needs `faketime`");
    assert!(output.status.code() == Some(1) && printed(&output).contains("s from the nodes' clocks"), "{output:?}");
    cluster.end();
}

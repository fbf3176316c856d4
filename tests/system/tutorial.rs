//! Runs the commands of the tutorial and of the guide to the way back, each in one shell, and compares their output with the page's.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::network;
use crate::support::{Process, program, until_within};

const SEPARATOR: &str = "-- next command --";

/// Each command of the `console` blocks, with the lines that it prints.
fn steps(page: &str) -> Vec<(String, Vec<&str>)> {
    let mut steps: Vec<(String, Vec<&str>)> = Vec::new();
    let blocks = page.split("```console\n").skip(1).map(|block| block.split("```").next().unwrap());
    for line in blocks.flat_map(str::lines) {
        match (line.strip_prefix("$ "), line.strip_prefix("> ")) {
            (Some(command), _) => steps.push((command.to_owned(), Vec::new())),
            (_, Some(more)) => steps.last_mut().unwrap().0 += &format!("\n{more}"),
            _ => steps.last_mut().unwrap().1.push(line),
        }
    }
    steps
}

/// Whether a line is the expected one, in which `...` stands for any text.
fn is_like(line: &str, expected: &str) -> bool {
    match expected.split_once("...") {
        None => line == expected,
        Some((start, rest)) => line.strip_prefix(start).is_some_and(|line| {
            (0..=line.len()).filter_map(|skipped| line.get(skipped..)).any(|tail| is_like(tail, rest))
        }),
    }
}

#[test]
fn its_commands_print_what_it_shows() {
    run(include_str!("../../docs/tutorial.md"));
}

#[test]
fn the_guide_leads_from_redis_to_pontoon_and_back() {
    run(&std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides/way-back.md")).unwrap());
}

fn run(page: &str) {
    // For the fixed ports.
    network::enter();
    let (dir, steps) = (tempfile::tempdir().unwrap(), steps(page));
    let script: String = steps.iter().map(|(command, _)| format!("{command}\necho '{SEPARATOR}'\n")).collect();
    let path = format!("{}:{}", Path::new(program()).parent().unwrap().display(), std::env::var("PATH").unwrap());
    let output = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new("bash");
    command.args(["-c", &script]).env("PATH", path).env("PONTOON_DEADLINE_MS", "10000").current_dir(&dir);
    let mut shell = Process::spawn(command.stdout(output.reopen().unwrap()).process_group(0));
    let printed = || std::fs::read_to_string(&output).unwrap();
    let ended = until_within(Duration::from_secs(180), "the last command", || shell.ended().ok_or_else(printed));
    if ended.is_err() {
        // SAFETY: the call takes no pointers, and the shell leads a process group of its own.
        unsafe { libc::killpg(shell.id() as libc::pid_t, libc::SIGKILL) };
    }
    ended.unwrap();
    let all = printed();
    assert_eq!(all.matches(SEPARATOR).count(), steps.len(), "{all}");
    for ((command, expected), printed) in steps.iter().zip(all.split(SEPARATOR)) {
        let mut lines = printed.lines();
        for expected in expected.iter().filter(|line| **line != "...") {
            assert!(lines.any(|line| is_like(line, expected)), "{command}\nprints no `{expected}`:{printed}");
        }
    }
}

#[test]
fn the_secure_cluster_needs_tls_and_a_login() {
    run(&include_str!("../../docs/operations/secure-cluster.md").replace("10.0.0.", "127.0.0."));
}

//! The programs of earlier releases, for tests that run them together with today's. Each is built on first use.

/// The path of the latest release, from which a rolling upgrade starts.
pub fn latest() -> String {
    let last = include_str!("../compat/releases.txt").lines().last();
    program_of(last.and_then(|line| line.split(' ').next()).expect("a version"))
}

/// The path of a release that `tests/compat/releases.txt` lists.
pub fn program_of(version: &str) -> String {
    let build = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/build");
    let output = std::process::Command::new(build).arg(version).output().expect("bash is there");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("a path").trim().to_owned()
}

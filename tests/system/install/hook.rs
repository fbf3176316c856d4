//! The decisions of the chart's hook, with scripts in place of `pontoon`, DNS and the pods' probes. The tests in
//! `kubernetes.rs` run it against real nodes.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use super::{PACKAGING, sh};
use crate::support::{Process, printed, until};

const SILENT: &str = r#"{"cluster":null}"#;
const NO_CLUSTER: &str = r#"{"cluster":null,"says":"there is no cluster yet"}"#;
const THREE_NODES: &str = concat!(
    r#"{"cluster":"ab","version":1,"nodes":[{"name":"pontoon-0","addr":""},{"name":"pontoon-1","addr":""},"#,
    r#"{"name":"pontoon-2","addr":"","problem":null}],"#,
    r#""catalog":{"voters":3,"replicas":[{"role":"leader"},{"role":"follower"},{"role":null}]}}"#
);

/// `timeout` runs the probes. It prints the file that is named after the host.
const SETUP: &str = r#"
    mkdir bin config release
    echo 'version = 1' > config/shards.toml
    echo 'version = 3' > shards.toml
    echo '[ "$1" != status ] || cat status' > bin/pontoon
    echo 'cat "${5%.pontoon-nodes}" 2>/dev/null || echo "Name or service not known"' > bin/timeout
    echo 'exit 2' > bin/getent
    chmod +x bin/*"#;

/// A change to three nodes. At first, the old count is unknown and no pod has an address.
struct Hook(TempDir);

impl Hook {
    fn new(status: &str) -> Self {
        let hook = Self(tempfile::tempdir().unwrap());
        sh(&format!("cd '{}'{SETUP}", hook.0.path().display()));
        let script = fs::read_to_string(format!("{PACKAGING}/helm/pontoon/files/prepare")).unwrap();
        hook.write("prepare", &script.replace("ANSWER_SECONDS_MAX=6", "ANSWER_SECONDS_MAX=0"));
        hook.write("status", status);
        hook
    }

    fn write(&self, file: &str, content: &str) {
        fs::write(self.0.path().join(file), content).unwrap();
    }

    fn env(&self) -> Command {
        let mut command = Command::new("env");
        command.args(["-i", "PATH=bin:/usr/bin:/bin", "INSTALLED=.", "PONTOON_CONFIG=shards.toml"]);
        command.current_dir(self.0.path());
        command
    }

    #[track_caller]
    fn assert_passes(&self, variables: &[&str]) {
        for action in ["upgrade", "rollback"] {
            let output = self.env().args(variables).args(["bash", "prepare", action, "3"]).output().unwrap();
            assert!(output.status.success(), "{action}: {}", printed(&output));
        }
    }

    #[track_caller]
    fn assert_refuses(&self, variables: &[&str], reason: &str) {
        for action in ["upgrade", "rollback"] {
            let output = self.env().args(variables).args(["bash", "prepare", action, "3"]).output().unwrap();
            assert!(!output.status.success() && printed(&output).contains(reason), "{action}: {}", printed(&output));
        }
    }
}

#[test]
fn a_silent_cluster_can_be_repaired_but_not_scaled_down() {
    let hook = Hook::new(SILENT);
    hook.assert_refuses(&[], "the old count is unknown");
    hook.assert_passes(&["OLD_NODE_COUNT=3"]);
    hook.write("release/node-count", "3");
    hook.assert_passes(&[]);
    hook.assert_refuses(&["OLD_NODE_COUNT=4"], "the old count is 4");
    hook.write("release/node-count", "5");
    hook.assert_refuses(&["OLD_NODE_COUNT=0"], "the old count is 5");
    hook.assert_passes(&["SKIP_DRAIN=true"]);
}

#[test]
fn a_first_install_shrinks_only_if_every_running_node_has_no_cluster() {
    let hook = Hook::new(NO_CLUSTER);
    hook.write("pontoon-0", "HTTP/1.1 503 the node belongs to no cluster yet");
    hook.assert_passes(&[]);
    for reply in ["HTTP/1.1 200 OK", "Temporary failure in name resolution", "Connection refused", ""] {
        hook.write("pontoon-4", reply);
        hook.assert_refuses(&[], "pontoon-4 does not confirm");
    }
}

#[test]
fn the_answer_of_a_minority_or_of_another_cluster_is_no_proof() {
    Hook::new(&THREE_NODES.replace("\"follower\"", "null")).assert_refuses(&[], "majority");
    Hook::new(&THREE_NODES.replace("\"voters\":3", "\"voters\":null")).assert_refuses(&[], "no leader");
    let stranger = r#""problem":"its data directory is not the one the cluster knows""#;
    Hook::new(&THREE_NODES.replace("\"problem\":null", stranger)).assert_refuses(&[], "another cluster");

    let hook = Hook::new(THREE_NODES);
    hook.assert_passes(&[]);
    hook.write("pontoon-4", "HTTP/1.1 200 OK");
    hook.assert_refuses(&[], "pontoon-4 belongs to a cluster");
}

#[test]
fn a_restore_without_a_cluster_can_only_be_kept_or_abandoned() {
    for status in [SILENT, NO_CLUSTER] {
        let hook = Hook::new(status);
        hook.write("release/node-count", "3");
        hook.assert_refuses(&["WAS_RESTORING=true"], "cannot end the restore");
        hook.write("release/restoring", "true");
        hook.assert_refuses(&["SKIP_DRAIN=true"], "cannot end the restore");
        hook.assert_passes(&["KEEP_RESTORE=true"]);
        hook.assert_passes(&["ABANDON_RESTORE=true"]);
    }
}

#[test]
fn sigterm_ends_the_hook_as_pid_1_while_a_command_hangs() {
    let hook = Hook::new(SILENT);
    hook.write("bin/pontoon", "kill -TERM 1; exec sleep 3600");
    let line = ["unshare", "--pid", "--kill-child", "bash", "prepare", "upgrade", "3"];
    let mut process = Process::spawn(hook.env().args(line));
    let status = until("its end", || process.child.try_wait().unwrap().ok_or_else(String::new));
    assert_eq!(status.code(), Some(143));
}

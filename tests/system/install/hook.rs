//! The decisions of the chart's hook, with scripts in place of `pontoon`, DNS and the pods' probes. The tests in
//! `kubernetes.rs` run it against real nodes.

use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};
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
    echo '{"waits":null}' > plan
    echo 'case $* in status*) cat status ;; plan*--json) cat plan ;; esac' > bin/pontoon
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

    /// A cluster of three nodes, whose plan has these waits.
    fn waiting_for(reasons: &[&str]) -> Self {
        let hook = Self::new(THREE_NODES);
        let waits: Vec<Value> = reasons.iter().map(|reason| json!({"shard": "s1", "reason": reason})).collect();
        hook.write("plan", &json!({"waits": waits}).to_string());
        hook.write("release/node-count", "3");
        hook
    }

    #[track_caller]
    fn assert_held_back(&self, variables: &[&str], reason: &str) {
        let output = self.run("upgrade", variables);
        assert!(!output.status.success() && printed(&output).contains(reason), "{}", printed(&output));
    }

    fn env(&self) -> Command {
        let mut command = Command::new("env");
        command.args(["-i", "PATH=bin:/usr/bin:/bin", "INSTALLED=.", "PONTOON_CONFIG=shards.toml"]);
        command.current_dir(self.0.path());
        command
    }

    fn run(&self, action: &str, variables: &[&str]) -> Output {
        self.env().args(variables).args(["bash", "prepare", action, "3"]).output().unwrap()
    }

    /// The rollback must fail and name the cure, which is an upgrade.
    #[track_caller]
    fn assert_refuses_only_rollback(&self, variables: &[&str], reason: &str) {
        let rollback = self.run("rollback", variables);
        let said = printed(&rollback);
        assert!(!rollback.status.success() && said.contains(reason) && said.contains("old values"), "{said}");
        let upgrade = self.run("upgrade", variables);
        assert!(upgrade.status.success(), "{}", printed(&upgrade));
    }

    #[track_caller]
    fn assert_passes(&self, variables: &[&str]) {
        for action in ["upgrade", "rollback"] {
            let output = self.run(action, variables);
            assert!(output.status.success(), "{action}: {}", printed(&output));
        }
    }

    #[track_caller]
    fn assert_refuses(&self, variables: &[&str], reason: &str) {
        for action in ["upgrade", "rollback"] {
            let output = self.run(action, variables);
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
    assert!(hook.run("upgrade", &["SKIP_DRAIN=true"]).status.success());
    assert!(!hook.run("rollback", &["SKIP_DRAIN=true"]).status.success());
}

#[test]
fn a_rollback_fails_if_the_cluster_grants_more_access_or_returns_no_plan() {
    let minority = THREE_NODES.replace("\"follower\"", "null");
    for status in [THREE_NODES, minority.as_str()] {
        let hook = Hook::new(status);
        hook.write("release/node-count", "3");
        hook.assert_passes(&[]);

        hook.write("plan", r#"{"revoked":["user intern","[access] clients","user default"],"waits":null}"#);
        for variables in [&[][..], &["SKIP_DRAIN=true"]] {
            hook.assert_refuses_only_rollback(variables, "user intern, [access] clients, user default");
        }
        for broken in ["", "{}", r#"{"waits":null,"revo"#] {
            hook.write("plan", broken);
            hook.assert_refuses_only_rollback(&[], "returned no plan");
        }
    }
}

#[test]
fn a_rollback_repairs_a_silent_cluster_only_if_it_changes_no_access() {
    let older = "[access]\nlinks = 'secret'\n[placement]\nshards = 6\n[[user]]\nname = 'shop'\nrules = 'off'";
    let hook = Hook::new(SILENT);
    hook.write("release/node-count", "3");
    hook.write("shards.toml", older);
    hook.write("config/shards.toml", &format!("{}\n\n# A limit.\nconnections = 5\n", older.replace('6', "8")));
    hook.assert_passes(&[]);

    let with_intern = format!("{older}\n[[user]]\nname = 'intern'\nrules = 'on'");
    for installed in [with_intern, older.replace("off", "on"), older.replace("secret", "any")] {
        hook.write("config/shards.toml", &installed);
        hook.assert_refuses_only_rollback(&[], "differs in its users");
    }
    fs::remove_file(hook.0.path().join("config/shards.toml")).unwrap();
    hook.assert_refuses_only_rollback(&[], "is missing");

    // Nodes without a cluster have accepted no users.
    hook.write("status", NO_CLUSTER);
    hook.assert_passes(&[]);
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
        hook.write("release/restoring", "true");
        hook.assert_refuses(&["SKIP_DRAIN=true"], "cannot end the restore");
        hook.assert_passes(&["KEEP_RESTORE=true"]);
        hook.assert_passes(&["ABANDON_RESTORE=true"]);
    }
}

#[test]
fn an_upgrade_fails_only_for_waits_that_it_cannot_resolve() {
    let tolerated = [
        "a replica would be created on node `pontoon-2`, which cannot take it: [::1]:7001 is silent",
        "of its current nodes (`pontoon-2`) none answers, which is not a majority (`pontoon-2`: timeout)",
        "`spread` changes database 1, and no leader has reported whether it has keys here",
        "`spread` changes database 1, and node `pontoon-2` has not reported its replica",
        "`clients = \"tls\"` needs a certificate, and proxy p has none: start it with --tls DIR",
        "`links = \"secret\"` would lock out a process: no information about node pontoon-2",
    ];
    Hook::waiting_for(&tolerated).assert_passes(&[]);
    for reason in [
        "`spread` changes database 1, which has 5 keys here that would become unreachable",
        "`spread` changes database 1, whose keys cannot be counted while slots move",
        "search does not work with `disk`, and the cluster has search indexes",
        "node `pontoon-0` would hold 9.0 MiB, and its `disk` limit is 8.0 MiB",
        "a replica would be created on node `pontoon-2`, which cannot take it: its data directory was retired",
        "a reason of a later release",
    ] {
        let mut reasons = tolerated.to_vec();
        reasons.push(reason);
        Hook::waiting_for(&reasons).assert_held_back(&["NODE_MAX_MEMORY=1gb"], reason);
    }
}

#[test]
fn a_wait_for_memory_passes_only_if_the_data_fits_the_upgraded_pods() {
    let reason = "node `pontoon-0` would hold 1.2 GiB, and its memory limit is 992.0 MiB";
    let hook = Hook::waiting_for(&[reason]);
    let large_pod = "NODE_POD_MEMORY=4294967296";
    for enough in [large_pod, "NODE_MAX_MEMORY=2GB", "NODE_MAX_MEMORY=0"] {
        hook.assert_passes(&[enough]);
    }
    hook.assert_held_back(&[], reason);
    for too_little in ["NODE_POD_MEMORY=2147483648", "NODE_MAX_MEMORY=1100mb", "NODE_TOTAL_MEMORY=2gb"] {
        hook.assert_held_back(&[large_pod, too_little], reason);
    }

    // No pod lifts the cluster's own limit, but the new file can.
    hook.write("status", &THREE_NODES.replace(r#""nodes""#, r#""memory":{"limit_bytes":1040187392},"nodes""#));
    hook.assert_held_back(&[large_pod], reason);
    hook.write("plan", &json!({"memory": {"limit_bytes": 0}, "waits": [{"reason": reason}]}).to_string());
    hook.assert_passes(&[large_pod]);
}

#[test]
fn client_certificates_need_a_ca_in_the_new_secret() {
    let hook = Hook::waiting_for(&["`clients = \"certificate\"` needs a ca.crt, and proxy p has none"]);
    hook.write("tls.crt", "a certificate");
    hook.assert_held_back(&["PONTOON_TLS=."], "proxies.tlsSecret has no ca.crt");
    hook.write("ca.crt", "a certificate");
    hook.assert_passes(&["PONTOON_TLS=."]);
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

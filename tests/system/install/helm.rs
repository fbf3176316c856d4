//! What the Helm chart renders. The tests in `kubernetes.rs` run its pods.

use std::fs;
use std::process::{Command, Output};

use serde_json::Value;

use super::{PACKAGING, sh, text, yaml};
use crate::support::{pontoon, printed};

/// Values for more nodes than replicas, with the optional workloads.
pub(super) const LARGER: &str = "nodes.count=5,backup.enabled=true,dashboard.enabled=true";

/// Values for the branches of the templates that [`LARGER`] leaves out.
const UNUSUAL: &str = "nodes.zones={a,b,c},nodes.shareMachines=true,nodes.env.PONTOON_THREADS=4,\
    nodes.storage.className=fast,nodes.storage.whenScaled=Delete,image.pullSecrets={registry},\
    config.clients=tls,proxies.tlsSecret=tls,dashboard.enabled=true,dashboard.keySecret=key,\
    restore.enabled=true,restore.at=2026-03-01T14:30:00Z,users.shop.rules=off,users.shop.requestsPerSecond=2000000";

/// Runs a command on the chart, with values in the format of `--set`.
fn helm(command: &[&str], values: &str) -> Output {
    let chart = format!("{PACKAGING}/helm/pontoon");
    Command::new("helm").args(command).arg(chart).args(["--set", values]).output().expect("helm is needed")
}

/// The chart's objects, including its hooks.
pub(super) fn render(values: &str) -> Vec<Value> {
    let output = helm(&["template", "pontoon"], values);
    assert!(output.status.success(), "{}", printed(&output));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), &output.stdout).unwrap();
    yaml(file.path())
}

pub(super) fn find<'a>(objects: &'a [Value], kind: &str, name: &str) -> &'a Value {
    let found = objects.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == name);
    found.unwrap_or_else(|| panic!("no {kind} {name}"))
}

pub(super) fn secret_file(objects: &[Value], secret: &str, file: &str) -> String {
    let encoded = text(&find(objects, "Secret", secret)["data"][file]);
    format!("{}\n", sh(&format!("echo '{encoded}' | base64 -d")))
}

#[test]
fn the_chart_passes_lint_and_renders_a_valid_file() {
    let chart = yaml(format!("{PACKAGING}/helm/pontoon/Chart.yaml").as_ref()).remove(0);
    assert_eq!(chart["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(chart["appVersion"], env!("CARGO_PKG_VERSION"));
    for values in ["nodes.count=3", LARGER, UNUSUAL] {
        let linted = helm(&["lint", "--strict"], values);
        assert!(linted.status.success(), "{values}: {}", printed(&linted));
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), secret_file(&render(values), "pontoon", "shards.toml")).unwrap();
        let checked = pontoon().arg("check").arg(file.path()).output().unwrap();
        assert!(checked.status.success(), "{values}: {}", printed(&checked));
    }
}

#[test]
fn the_plain_manifests_are_the_rendered_chart() {
    let dir = tempfile::tempdir().unwrap();
    sh(&format!(
        "cd '{PACKAGING}'; helm/generate-manifests '{dir}'
         diff -ru -x '.*' -x '*.secret' -x '*.env' -x '*.key' -x kustomization.yaml -x update-nodes \
           kubernetes '{dir}' || {{ echo 'change the chart, and run packaging/helm/generate-manifests'; exit 1; }}",
        dir = dir.path().display()
    ));
}

#[test]
fn scaling_changes_the_pod_count_and_the_file_and_restarts_no_pod() {
    let small = render("nodes.count=3");
    let large = render("nodes.count=5,config.versionOffset=7");
    for (objects, count, version) in [(&small, 3_usize, 1), (&large, 5, 8)] {
        assert_eq!(find(objects, "StatefulSet", "pontoon")["spec"]["replicas"], count);
        let file = secret_file(objects, "pontoon", "shards.toml");
        assert_eq!(file.matches("[[node]]").count(), count, "{file}");
        assert!(file.contains(&format!("addr = \"pontoon-{}.pontoon-nodes:7001\"", count - 1)), "{file}");
        assert!(file.contains(&format!("\nversion = {version}\n")) && !file.contains("[[shard]]"), "{file}");
    }
    for (kind, name) in [("StatefulSet", "pontoon"), ("Deployment", "pontoon-proxy")] {
        assert_eq!(find(&small, kind, name)["spec"]["template"], find(&large, kind, name)["spec"]["template"]);
    }
}

#[test]
fn bad_values_are_refused_by_name() {
    for (values, words) in [
        ("nodes.count=2", "placement.replicas needs at least 3 nodes"),
        ("nodes.count=many", "count"),
        ("nodes.cuont=4", "cuont"),
        ("nodes.zones={a,b}", "a zone for each of the 3 nodes"),
        ("users.shop.rules=on >password", "rules"),
        ("config.clients=tls", "set proxies.tlsSecret"),
        ("backup.enabled=true,restore.enabled=true", "restore.enabled excludes backup.enabled"),
    ] {
        let output = helm(&["template", "pontoon"], values);
        assert!(!output.status.success() && printed(&output).contains(words), "{values}: {}", printed(&output));
    }
}

#[test]
fn the_chart_fits_as_a_dependency_with_assigned_ids_and_has_a_sentinel_port() {
    let rendered = |values: &str| Value::from(render(values)).to_string();
    assert!(rendered("enabled=true").contains("runAsUser"));
    let assigned = rendered(&format!("{LARGER},assignedIds=true"));
    assert!(["\"runAsUser\"", "\"runAsGroup\"", "\"fsGroup\""].iter().all(|key| !assigned.contains(key)), "{assigned}");
    let objects = render("proxies.sentinel.enabled=true");
    find(&objects, "Service", "pontoon-sentinel");
    assert!(Value::from(objects).to_string().contains("--sentinel-listen"));
    assert!(printed(&helm(&["template", "pontoon"], "restore.manual=true")).contains("needs restore.enabled"));
}

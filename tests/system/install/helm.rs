//! What the Helm chart renders. The tests in `kubernetes.rs` run its pods.

use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};

use super::{PACKAGING, list, sh, text, yaml};
use crate::support::{pontoon, printed};

/// Values for more nodes than replicas, with the optional workloads.
pub(super) const LARGER: &str = "nodes.count=5,backup.enabled=true,dashboard.enabled=true";

/// Values for the branches of the templates that [`LARGER`] leaves out.
const UNUSUAL: &str = "nodes.zones={a,b,c},nodes.shareMachines=true,nodes.env.PONTOON_THREADS=4,\
    nodes.storage.className=fast,nodes.storage.whenScaled=Delete,image.pullSecrets={registry},\
    proxies.zones={a,b},proxies.service.trafficDistribution=PreferClose,\
    config.clients=tls,proxies.tlsSecret=tls,dashboard.enabled=true,dashboard.keySecret=key,\
    restore.enabled=true,restore.at=2026-03-01T14:30:00Z,users.shop.rules=off,users.shop.requestsPerSecond=2000000";

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The pod's zone in the downward API.
pub(super) const ZONE_FIELD: &str = "metadata.labels['topology.kubernetes.io/zone']";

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

fn container(workload: &Value) -> &Value {
    &workload["spec"]["template"]["spec"]["containers"][0]
}

/// A workload's entry for a variable, which must be the only one of that name.
fn variable<'a>(workload: &'a Value, name: &str) -> &'a Value {
    let entries: Vec<&Value> = list(&container(workload)["env"]).iter().filter(|it| it["name"] == name).collect();
    assert_eq!(entries.len(), 1, "{name} in {}", workload["metadata"]["name"]);
    entries[0]
}

/// Where a workload mounts its volume `key`, which must be this Secret.
fn key_mount<'a>(workload: &'a Value, secret: &str) -> &'a str {
    let key_of = |entries: &'a Value| list(entries).iter().find(|it| it["name"] == "key").unwrap();
    assert_eq!(key_of(&workload["spec"]["template"]["spec"]["volumes"])["secret"]["secretName"], secret);
    text(&key_of(&container(workload)["volumeMounts"])["mountPath"])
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
fn only_the_file_of_a_release_is_marked_as_generated() {
    let is_marked =
        |values: &str| secret_file(&render(values), "pontoon", "shards.toml").contains("\n# Helm generates this file");
    assert!(is_marked("nodes.count=3"));
    assert!(!is_marked("kustomize=true"));
}

#[test]
fn bad_values_are_refused_by_name() {
    for (values, words) in [
        ("nodes.count=2", "placement.replicas needs at least 3 nodes"),
        ("nodes.count=many", "count"),
        ("nodes.cuont=4", "cuont"),
        ("nodes.zones={a,b}", "a zone for each of the 3 nodes"),
        ("proxies.zones={eu_1,EU-1}", "list each zone once"),
        ("proxies.zones={eu 1}", "zones"),
        (r"proxies.zones={a},proxies.nodeSelector.topology\.kubernetes\.io/zone=b", "from proxies.nodeSelector"),
        ("proxies.service.trafficDistribution=Nearby", "trafficDistribution"),
        ("proxies.service.sessionAffinity=Cookie", "sessionAffinity"),
        ("proxies.env.PONTOON_LISTEN=0.0.0.0:7000", "must end in :6379"),
        ("nodes.env.PONTOON_NAME=n1", "remove nodes.env.PONTOON_NAME"),
        ("nodes.env.PONTOON_DATA=/var/tmp", "remove nodes.env.PONTOON_DATA"),
        ("users.shop.rules=on >password", "rules"),
        ("nodes.count=5,nodes.skipDrainTo=3", "set nodes.skipDrainTo back to 0"),
        ("restore.enabled=true,restore.abandon=true", "restore.abandon excludes restore.enabled"),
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

#[test]
fn proxies_spread_over_zones_and_read_their_zone_from_the_pod() {
    let objects = render("proxies.count=3");
    let proxies = find(&objects, "Deployment", "pontoon-proxy");
    assert_eq!(variable(proxies, "PONTOON_ZONE")["valueFrom"]["fieldRef"]["fieldPath"], ZONE_FIELD);
    let pod = &proxies["spec"]["template"]["spec"];
    assert_eq!(pod["topologySpreadConstraints"][1]["topologyKey"], ZONE_LABEL);
    // Machines without a zone label must still get proxies, and keep them apart.
    assert_eq!(pod["topologySpreadConstraints"][1]["whenUnsatisfiable"], "ScheduleAnyway");
    assert!(pod["affinity"]["podAntiAffinity"].is_object());
    // Selectors are immutable, so any other would fail the upgrade of an existing release.
    let released = json!({"app.kubernetes.io/name": "pontoon", "app.kubernetes.io/component": "proxy"});
    assert_eq!(proxies["spec"]["selector"]["matchLabels"], released);
}

#[test]
fn each_listed_zone_gets_a_deployment_behind_the_same_service() {
    let objects = render("proxies.zones={eu-1a,EU_1b},proxies.nodeSelector.pool=cache");
    assert_eq!(objects.iter().filter(|object| object["kind"] == "Deployment").count(), 2);
    for (name, zone) in [("pontoon-proxy-eu-1a", "eu-1a"), ("pontoon-proxy-eu-1b", "EU_1b")] {
        let proxies = find(&objects, "Deployment", name);
        assert_eq!(variable(proxies, "PONTOON_ZONE")["value"], zone);
        let template = &proxies["spec"]["template"];
        assert_eq!(template["spec"]["nodeSelector"][ZONE_LABEL], zone);
        assert_eq!(template["spec"]["nodeSelector"]["pool"], "cache");
        let mut labels = find(&objects, "Service", "pontoon")["spec"]["selector"].clone();
        labels[ZONE_LABEL] = json!(zone);
        assert_eq!(template["metadata"]["labels"], labels);
        assert_eq!(proxies["spec"]["selector"]["matchLabels"], labels);
    }
}

#[test]
fn traffic_distribution_is_optional_and_applies_to_both_services() {
    let unset = render("proxies.sentinel.enabled=true");
    let local = render("proxies.sentinel.enabled=true,proxies.service.trafficDistribution=PreferSameZone");
    for name in ["pontoon", "pontoon-sentinel"] {
        assert!(find(&unset, "Service", name)["spec"]["trafficDistribution"].is_null());
        assert_eq!(find(&local, "Service", name)["spec"]["trafficDistribution"], "PreferSameZone");
    }
}

#[test]
fn a_node_derives_its_limit_from_its_pod_unless_that_has_no_memory_limit() {
    let max_memory = |values: &str| {
        let objects = render(values);
        let variables = list(&container(find(&objects, "StatefulSet", "pontoon"))["env"]);
        variables.iter().find(|it| it["name"] == "PONTOON_MAX_MEMORY").map(|it| text(&it["value"]).to_owned())
    };
    assert_eq!(max_memory("nodes.resources.limits.memory=256Mi"), None);
    assert_eq!(max_memory("nodes.resources.limits=null").as_deref(), Some("1gb"));
    assert_eq!(max_memory("nodes.maxMemory=64mb").as_deref(), Some("64mb"));
}

#[test]
fn env_overrides_the_variables_of_every_container() {
    for values in [LARGER, UNUSUAL] {
        for (index, workload) in render(values).iter().enumerate() {
            for entry in list(&container(workload)["env"]) {
                let name = text(&entry["name"]);
                let component = match text(&container(workload)["name"]) {
                    // The chart refuses this one.
                    "node" if name == "PONTOON_NAME" => continue,
                    "node" => "nodes",
                    "proxy" => "proxies",
                    "init" | "prepare" => "jobs",
                    other => other,
                };
                let changed = render(&format!("{values},{component}.env.{name}=mine"));
                assert_eq!(*variable(&changed[index], name), json!({"name": name, "value": "mine"}));
            }
        }
    }
}

#[test]
fn env_replaces_the_flag_that_would_hide_it() {
    let values = "dashboard.enabled=true,proxies.sentinel.enabled=true,proxies.replicaPort.enabled=true";
    let count = |objects: Vec<Value>, flag: &str| Value::from(objects).to_string().matches(flag).count();
    let defaults = render(values);
    for (setting, flag) in [
        ("nodes.env.PONTOON_LISTEN=[::]:7001", "--listen"),
        ("nodes.env.PONTOON_ADMIN_LISTEN=[::]:9001", "--admin-listen"),
        ("dashboard.env.PONTOON_LISTEN=[::]:7379", "--listen"),
        ("proxies.env.PONTOON_LISTEN=[::]:6379", "--listen"),
        ("proxies.env.PONTOON_ADMIN_LISTEN=[::]:9379", "--admin-listen"),
        ("proxies.env.PONTOON_SENTINEL_LISTEN=[::]:26379", "--sentinel-listen"),
        ("proxies.env.PONTOON_SENTINEL_NAME=orders", "--sentinel-name"),
        ("proxies.env.PONTOON_REPLICA_LISTEN=[::]:6380", "--replica-listen"),
    ] {
        let changed = render(&format!("{values},{setting}"));
        assert_eq!(count(changed, flag) + 1, count(defaults.clone(), flag), "{setting}");
    }
}

#[test]
fn every_object_has_the_standard_labels_and_immutable_fields_have_no_new_ones() {
    for object in [LARGER, UNUSUAL, "proxies.sentinel.enabled=true"].into_iter().flat_map(render) {
        let labels = &object["metadata"]["labels"];
        for name in ["name", "component", "instance", "version", "managed-by"] {
            assert!(labels[format!("app.kubernetes.io/{name}")].is_string(), "{name} in {}", object["metadata"]);
        }
        assert_eq!(labels["helm.sh/chart"], concat!("pontoon-", env!("CARGO_PKG_VERSION")));
        let spec = &object["spec"];
        if let Some(component) = spec["template"]["metadata"]["labels"].get("app.kubernetes.io/component") {
            assert_eq!(labels["app.kubernetes.io/component"], *component);
        }
        assert!(!spec["selector"].to_string().contains("instance"));
        for claim in list(&spec["volumeClaimTemplates"]) {
            assert_eq!(claim["metadata"], json!({"name": "data"}));
        }
    }
}

#[test]
fn every_port_listens_on_both_address_families() {
    let objects = render("dashboard.enabled=true,proxies.sentinel.enabled=true,proxies.replicaPort.enabled=true");
    for container in objects.iter().map(container) {
        for port in list(&container["ports"]) {
            let address = Value::from(format!("[::]:{}", port["containerPort"]));
            assert!(list(&container["args"]).contains(&address), "{container}");
        }
    }
}

#[test]
fn all_pods_of_a_trial_request_at_most_one_cpu_and_two_gib() {
    for optional in ["backup", "restore"] {
        let objects =
            render(&format!("nodes.shareMachines=true,nodes.count=5,dashboard.enabled=true,{optional}.enabled=true"));
        let total = |resource: &str, unit: &str| -> u64 {
            let request = |workload: &Value| {
                let amount = text(&container(workload)["resources"]["requests"][resource]);
                let amount: u64 = amount.strip_suffix(unit).unwrap().parse().unwrap();
                let surge = workload["spec"]["strategy"]["rollingUpdate"]["maxSurge"].as_u64().unwrap_or(0);
                amount * (workload["spec"]["replicas"].as_u64().unwrap_or(1) + surge)
            };
            objects.iter().filter(|object| container(object).is_object()).map(request).sum()
        };
        assert!(total("cpu", "m") <= 1000);
        assert!(total("memory", "Mi") <= 2048);
    }
}

#[test]
fn automatic_requests_yield_to_the_values_and_to_limits() {
    let resources = |values: &str| container(find(&render(values), "StatefulSet", "pontoon"))["resources"].clone();
    let usual = json!({"requests": {"cpu": "500m", "memory": "2Gi"}, "limits": {"memory": "2Gi"}});
    assert_eq!(resources("nodes.count=3"), usual);
    let chosen = "nodes.shareMachines=true,nodes.resources.requests.cpu=500m,nodes.resources.requests.memory=2Gi";
    assert_eq!(resources(chosen), usual);
    let limited = resources("nodes.resources.limits.memory=256Mi,nodes.resources.limits.cpu=2");
    assert_eq!(limited["requests"], json!({"cpu": "500m", "memory": "256Mi"}));
    assert!(resources("nodes.resources.requests=null")["requests"].is_null());
}

#[test]
fn proxies_announce_the_service_only_if_asked() {
    assert!(!Value::from(render("nodes.count=3")).to_string().contains(".svc:6379"));
    let output = printed(&helm(&["template", "--namespace", "shop", "pontoon"], "proxies.announceService=true"));
    assert!(output.contains("{name: PONTOON_ANNOUNCE, value: \"pontoon.shop.svc:6379\"}"), "{output}");
}

#[test]
fn proxies_announce_their_pod_in_either_address_family_unless_an_address_is_set() {
    let dir = tempfile::tempdir().unwrap();
    let bin = dir.path().display();
    fs::write(dir.path().join("script"), "#!/bin/sh\necho \"$PONTOON_ANNOUNCE $1\"\n").unwrap();
    sh(&format!("install '{bin}/script' '{bin}/pontoon'"));
    let objects = render("nodes.count=3");
    let proxies = find(&objects, "Deployment", "pontoon-proxy");
    assert_eq!(variable(proxies, "POD_IP")["valueFrom"]["fieldRef"]["fieldPath"], "status.podIP");
    for (variables, expected) in [
        ("POD_IP=10.0.0.7", "10.0.0.7:6379 proxy\n"),
        ("POD_IP=fd00::7", "[fd00::7]:6379 proxy\n"),
        // As after an edit of the plain manifests.
        ("POD_IP=10.0.0.7 PONTOON_ANNOUNCE=cache:1", "cache:1 proxy\n"),
    ] {
        let mut command = Command::new("env");
        command.arg("-i").arg(format!("PATH={bin}:/usr/bin:/bin")).args(variables.split(' '));
        for key in ["command", "args"] {
            command.args(list(&container(proxies)[key]).iter().map(text));
        }
        assert_eq!(String::from_utf8(command.output().unwrap().stdout).unwrap(), expected);
    }
    for values in ["proxies.announceService=true", "proxies.env.PONTOON_ANNOUNCE=cache:1"] {
        assert!(!Value::from(render(values)).to_string().contains("POD_IP"), "{values}");
    }
}

#[test]
fn session_affinity_is_optional() {
    for (values, affinity) in [("nodes.count=3", None), ("proxies.service.sessionAffinity=ClientIP", Some("ClientIP"))]
    {
        let objects = render(values);
        assert_eq!(find(&objects, "Service", "pontoon")["spec"]["sessionAffinity"].as_str(), affinity);
    }
}

#[test]
fn sentinel_clients_stay_with_one_proxy_if_each_names_itself() {
    for (values, affinity) in [
        ("nodes.count=3", None),
        ("proxies.env.PONTOON_SENTINEL_MASTER=own", Some("ClientIP")),
        ("proxies.service.trafficDistribution=PreferClose", Some("ClientIP")),
        ("proxies.service.trafficDistribution=PreferClose,proxies.env.PONTOON_SENTINEL_MASTER=agreed", None),
    ] {
        let objects = render(&format!("proxies.sentinel.enabled=true,{values}"));
        let service = find(&objects, "Service", "pontoon-sentinel");
        assert_eq!(service["spec"]["sessionAffinity"].as_str(), affinity, "{values}");
    }
}

#[test]
fn the_backup_and_the_restore_use_the_key_that_they_mount() {
    for component in ["backup", "restore"] {
        let objects = render(&format!("{component}.enabled=true"));
        let workload = objects.iter().find(|object| container(object)["name"] == component).unwrap();
        let key_file = format!("{}/backup.key", key_mount(workload, "pontoon-backup-key"));
        assert_eq!(variable(workload, "PONTOON_BACKUP_OPTIONAL_KEY_FILE")["value"], key_file);
        // This would require a key, and hide the one that the Secret with the destination names.
        assert!(!workload.to_string().contains("PONTOON_BACKUP_KEY_FILE"));
    }
}

#[test]
fn the_dashboard_reads_a_random_key_from_a_secret_and_restarts_when_it_changes() {
    let first = render("dashboard.enabled=true,dashboard.podAnnotations.team=shop");
    let second = render("dashboard.enabled=true,dashboard.podAnnotations.team=shop");
    assert_ne!(secret_file(&first, "pontoon-dashboard", "key"), secret_file(&second, "pontoon-dashboard", "key"));
    let dashboard = find(&first, "Deployment", "pontoon-dashboard");
    let key_file = format!("{}/key", key_mount(dashboard, "pontoon-dashboard"));
    assert_eq!(variable(dashboard, "PONTOON_KEY")["value"], key_file);
    let template = &dashboard["spec"]["template"];
    assert_eq!(template["metadata"]["annotations"]["team"], "shop");
    assert_ne!(*template, find(&second, "Deployment", "pontoon-dashboard")["spec"]["template"]);
}

#[test]
fn the_chart_creates_no_dashboard_key_if_the_operator_or_kustomize_does() {
    for (values, secret) in [("dashboard.keySecret=mine", "mine"), ("kustomize=true", "pontoon-dashboard")] {
        let values = format!("dashboard.enabled=true,{values}");
        let objects = render(&values);
        key_mount(find(&objects, "Deployment", "pontoon-dashboard"), secret);
        assert_eq!(objects, render(&values), "{values} renders something random");
    }
}

#[test]
fn an_upgrade_keeps_the_key_of_the_dashboard() {
    // In a copy of the chart, the `lookup` finds an installed key.
    let dir = tempfile::tempdir().unwrap();
    let secret = r#"(dict "data" (dict "key" (b64enc "installed")))"#;
    sh(&format!(
        r#"cd '{}'; cp -r '{PACKAGING}/helm/pontoon' .
           sed -i 's/lookup "v1" "Secret" .Release.Namespace $secret/{secret}/' pontoon/templates/dashboard.yaml
           helm template pontoon ./pontoon --set dashboard.enabled=true > objects.yaml"#,
        dir.path().display()
    ));
    let objects = yaml(&dir.path().join("objects.yaml"));
    assert_eq!(secret_file(&objects, "pontoon-dashboard", "key"), "installed\n");
}

#[test]
fn overrides_do_not_reach_the_hook_of_a_later_rollback() {
    let objects = render("nodes.skipDrainTo=3,restore.abandon=true");
    for name in ["SKIP_DRAIN", "ABANDON_RESTORE"] {
        assert_eq!(variable(find(&objects, "Job", "pontoon-upgrade"), name)["value"], "true");
        assert!(!find(&objects, "Job", "pontoon-rollback").to_string().contains(name));
    }
}

#[test]
fn the_hook_gets_the_memory_of_the_upgraded_nodes() {
    for (values, name, expected) in [
        ("nodes.resources.limits.memory=1.5Gi", "NODE_POD_MEMORY", "1610612736"),
        ("nodes.resources.limits=null", "NODE_MAX_MEMORY", "1gb"),
        ("nodes.maxMemory=64mb,nodes.env.PONTOON_MAX_MEMORY=0", "NODE_MAX_MEMORY", "0"),
        ("nodes.env.PONTOON_TOTAL_MEMORY=3000000000", "NODE_TOTAL_MEMORY", "3000000000"),
    ] {
        let objects = render(values);
        assert_eq!(variable(find(&objects, "Job", "pontoon-upgrade"), name)["value"], expected, "{values}");
    }
}

#[test]
fn an_upgrade_overwrites_an_edited_secret_with_a_higher_version() {
    // In a copy of the chart, each `lookup` of a Secret finds an edited file.
    let dir = tempfile::tempdir().unwrap();
    let secret = r#"(dict "data" (dict "shards.toml" (b64enc "version = 7")))"#;
    sh(&format!(
        r#"cd '{}'; cp -r '{PACKAGING}/helm/pontoon' .
           sed -i 's/lookup "v1" "Secret" .Release.Namespace "[a-z-]*"/{secret}/' pontoon/templates/*
           helm template pontoon ./pontoon --show-only templates/config.yaml > secret.yaml"#,
        dir.path().display()
    ));
    let rendered = yaml(&dir.path().join("secret.yaml")).remove(0);
    assert!(rendered["data"].is_null(), "the editor owns this field");
    assert!(text(&rendered["stringData"]["shards.toml"]).contains("\nversion = 8\n"), "{rendered}");
}

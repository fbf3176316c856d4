//! The container file, the manifests and the rendered chart. A pod is the process that they describe, with its volumes,
//! at an address that no pod had before.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::helm::{LARGER, ZONE_FIELD, find, render, secret_file};
use super::{PACKAGING, Running, list, log_in, on_own_machine, package, sh, text, yaml};
use crate::network::Host;
use crate::support::{await_text, await_unready, probe, until, while_counting};

/// Stands in for an object store.
const DESTINATION: &str = "/var/backups/pontoon";

const BACKUP_KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

/// What every pod finds in `/etc/pontoon`.
const FILES: [&str; 2] = ["shards.toml", "shards.secret"];

/// Carries out the last stage of the container file on this machine. Returns the user and the entry point.
fn build_image() -> (String, Vec<String>) {
    let file = fs::read_to_string(format!("{PACKAGING}/container/Containerfile")).unwrap();
    let stage = file.rsplit("\nFROM ").next().unwrap();
    let all = |word: &'static str| stage.lines().filter_map(move |line| line.strip_prefix(word));
    for step in all("RUN ") {
        let built = format!("mount --bind '{}' /mnt;", package().parent().unwrap().display());
        let step = step.replace("--mount=from=build,source=/src/target/debian,target=/mnt", &built);
        assert!(Command::new("unshare").args(["-m", "sh", "-ec", &step]).output().unwrap().status.success(), "{step}");
    }
    (all("USER ").next().unwrap().to_owned(), serde_json::from_str(all("ENTRYPOINT ").next().unwrap()).unwrap())
}

struct Kubernetes {
    dir: PathBuf,
    /// The image that every container must name.
    image_name: String,
    objects: Vec<Value>,
    image: (String, Vec<String>),
    /// Counts addresses, and versions of the Secret.
    counter: Cell<u8>,
    /// The lines of the name server.
    names: RefCell<BTreeMap<String, String>>,
}

struct Pod {
    process: Running,
    host: Host,
    name: String,
    /// Its workload.
    owner: Value,
}

impl Pod {
    fn container(&self) -> &Value {
        &self.owner["spec"]["template"]["spec"]["containers"][0]
    }

    fn address(&self, port: &str) -> String {
        let port = list(&self.container()["ports"]).iter().find(|it| it["name"] == port).unwrap();
        format!("{}:{}", self.host.address, port["containerPort"])
    }

    /// Where a probe asks, and for what.
    fn probe(&self, kind: &str) -> (String, &str) {
        let get = &self.container()[kind]["httpGet"];
        (self.address(text(&get["port"])), text(&get["path"]))
    }

    fn await_ready(&self) {
        let kinds = ["startupProbe", "livenessProbe", "readinessProbe"];
        for kind in kinds.into_iter().filter(|kind| self.container()[kind].is_object()) {
            if let Some(port) = self.container()[kind]["tcpSocket"]["port"].as_str() {
                until(kind, || TcpStream::connect(self.address(port)).map(drop).map_err(|error| error.to_string()));
            } else {
                let (address, path) = self.probe(kind);
                until(kind, || probe(&address, path));
            }
        }
    }
}

impl Kubernetes {
    /// With the manifests that the package has, in `dir/mine`, including the optional ones.
    fn with_manifests(dir: &Path) -> Self {
        let mut k8s = Self::new(dir, "pontoon");
        let mine = dir.join("mine");
        sh(&format!("cp -rT /usr/share/doc/pontoon/examples/kubernetes '{}'", mine.display()));
        let kustomization = yaml(&mine.join("kustomization.yaml")).remove(0);
        assert_eq!(kustomization["images"][0]["name"], "pontoon");
        assert_eq!(kustomization["images"][0]["newTag"], env!("CARGO_PKG_VERSION"));
        assert_eq!(kustomization["secretGenerator"][0]["name"], "pontoon");
        assert_eq!(kustomization["secretGenerator"][0]["files"], serde_json::json!(FILES));
        let optional = ["backup.yaml", "restore.yaml", "dashboard.yaml"];
        let files = list(&kustomization["resources"]).iter().map(text).chain(optional);
        k8s.objects = files.flat_map(|file| yaml(&mine.join(file))).collect();
        k8s
    }

    /// With the chart rendered for these values, and its `shards.toml` in `dir/mine`.
    fn with_chart(dir: &Path, values: &str) -> Self {
        let mut k8s = Self::new(dir, concat!("pontoon:", env!("CARGO_PKG_VERSION")));
        k8s.set_values(values);
        k8s
    }

    fn new(dir: &Path, image_name: &str) -> Self {
        fs::create_dir(dir.join("mine")).unwrap();
        Self {
            dir: dir.to_owned(),
            image_name: image_name.to_owned(),
            objects: Vec::new(),
            image: build_image(),
            counter: Cell::new(0),
            names: RefCell::default(),
        }
    }

    /// Renders the chart. Running pods see the new `shards.toml` only after [`Self::apply_secret`].
    fn set_values(&mut self, values: &str) {
        self.objects = render(values);
        fs::write(self.dir.join("mine/shards.toml"), secret_file(&self.objects, "pontoon", "shards.toml")).unwrap();
    }

    /// Starts the hook that Helm runs before an `upgrade` or a `rollback` to the current values.
    fn start_hook(&self, action: &str) -> Pod {
        let script = secret_file(&self.objects, "pontoon-prepare", "prepare");
        let file = secret_file(&self.objects, "pontoon-prepare", "shards.toml");
        assert_eq!(file, secret_file(&self.objects, "pontoon", "shards.toml"));
        fs::write(self.dir.join("mine/prepare"), script).unwrap();
        self.project("pontoon-prepare", &["shards.toml", "shards.secret", "prepare"]);
        let event = format!("pre-{action}");
        let is_hook = |object: &&Value| object["metadata"]["annotations"]["helm.sh/hook"] == event.as_str();
        self.start_pod(self.objects.iter().find(is_hook).unwrap().clone(), 0)
    }

    fn workload(&self, component: &str) -> &Value {
        let runs_it = |object: &&Value| {
            object["spec"]["template"]["metadata"]["labels"]["app.kubernetes.io/component"] == component
        };
        self.objects.iter().find(runs_it).unwrap_or_else(|| panic!("no workload for {component}"))
    }

    fn next(&self) -> u8 {
        self.counter.replace(self.counter.get() + 1) + 1
    }

    fn apply_secret(&self) {
        self.project("pontoon", &FILES);
        if self.objects.iter().any(|object| object["metadata"]["name"] == "pontoon-release") {
            let files = ["node-count", "restoring"];
            for file in files {
                let content = secret_file(&self.objects, "pontoon-release", file);
                fs::write(self.dir.join("mine").join(file), content).unwrap();
            }
            self.project("pontoon-release", &files);
        }
    }

    /// Creates the dashboard's Secret, and returns its key. With the manifests, the operator supplies that.
    fn apply_dashboard_key(&self) -> String {
        let name = "pontoon-dashboard";
        let is_rendered = self.objects.iter().any(|it| it["kind"] == "Secret" && it["metadata"]["name"] == name);
        let key = if is_rendered { secret_file(&self.objects, name, "key") } else { sh("openssl rand -hex 32") };
        fs::write(self.dir.join("mine/key"), &key).unwrap();
        self.project(name, &["key"]);
        key.trim_end().to_owned()
    }

    /// Brings files of `dir/mine` to the pods as the kubelet does: each is a link through `..data`, which is swapped.
    fn project(&self, name: &str, files: &[&str]) {
        let pod = &self.workload("node")["spec"]["template"]["spec"];
        let volume = &pod["volumes"][0];
        let mode = &volume.get("projected").unwrap_or(&volume["secret"])["defaultMode"];
        let group = &pod["securityContext"]["fsGroup"];
        sh(&format!(
            "cd '{dir}'; mkdir -p {name}/..{version}; cd {name}; old=$(readlink ..data || true)
             for file in {files}; do install -m {mode:o} -g {group} ../mine/$file ..{version}; [ -L $file ] || ln -s ..data/$file; done
             ln -s ..{version} ..data_tmp; mv -T ..data_tmp ..data; rm -rf $old",
            dir = self.dir.display(),
            version = self.next(),
            files = files.join(" "),
            mode = mode.as_u64().unwrap(),
        ));
    }

    /// The entry point of a pod's container, without arguments.
    fn command(&self, owner: &Value, name: &str, host: &Host) -> Command {
        let pod = &owner["spec"]["template"]["spec"];
        let (container, security) = (&pod["containers"][0], &pod["securityContext"]);
        let (user, group) = (&security["runAsUser"], &security["runAsGroup"]);
        assert_eq!(format!("{user}:{group}"), self.image.0);
        assert_eq!(container["image"], self.image_name.as_str());
        let mut script = format!("cd '{}'\n", self.dir.display());
        for mount in list(&container["volumeMounts"]) {
            let at = text(&mount["mountPath"]);
            script += &if let Some(volume) = list(&pod["volumes"]).iter().find(|it| it["name"] == mount["name"]) {
                if volume["emptyDir"].is_object() {
                    continue;
                }
                // A projected volume's directory is named after its first Secret, and includes the cluster's secret.
                let sources = list(&volume["projected"]["sources"]);
                assert!(sources.is_empty() || sources[1]["secret"]["name"] == "pontoon-secret");
                let secret = sources.first().map_or(&volume["secret"]["secretName"], |it| &it["secret"]["name"]);
                // A missing Secret is mounted as an empty directory.
                format!("install -d {0}; [ -d {at} ] || install -d {at}; mount --bind -o ro {0} {at}\n", text(secret))
            } else {
                assert_eq!(owner["spec"]["volumeClaimTemplates"][0]["metadata"]["name"], mount["name"]);
                let group = &security["fsGroup"];
                format!("install -d -m 2770 -g {group} {name} {name}/lost+found; mount --bind {name} {at}\n")
            };
        }
        script += &format!("cd /; exec setpriv --reuid {user} --regid {group} --clear-groups --pdeathsig keep \"$@\"");
        let mut command = host.command("unshare");
        command.args(["-m", "sh", "-ec", &script, "sh"]);
        match container["command"].as_array() {
            Some(words) => command.args(words.iter().map(text)),
            None => command.args(&self.image.1),
        };
        for source in list(&container["envFrom"]) {
            let variables = fs::read_to_string(self.dir.join(text(&source["secretRef"]["name"]))).unwrap();
            command.envs(variables.lines().map(|line| line.split_once('=').unwrap()));
        }
        let pod_ip = host.address.to_string();
        for variable in list(&container["env"]) {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                None => text(&variable["value"]),
                Some("metadata.name") => name,
                Some("status.podIP") => pod_ip.as_str(),
                // As on a cluster that does not label pods with their zone.
                Some(ZONE_FIELD) => "",
                Some(field) => panic!("unknown field {field}"),
            };
            command.env(text(&variable["name"]), value);
        }
        command
    }

    fn start(&self, component: &str, number: usize) -> Pod {
        self.start_pod(self.workload(component).clone(), number)
    }

    /// Starts the backup or the restore, with the backup's location in its Secret.
    fn start_optional(&self, name: &str) -> Pod {
        fs::write(self.dir.join(format!("pontoon-{name}")), format!("PONTOON_BACKUP_URL={DESTINATION}")).unwrap();
        self.start(name, 0)
    }

    fn start_pod(&self, owner: Value, number: usize) -> Pod {
        let host = Host::new(self.next());
        let (name, template) = (format!("{}-{number}", text(&owner["metadata"]["name"])), &owner["spec"]["template"]);
        let names_it = |it: &&Value| {
            let selects = it["spec"]["selector"] == template["metadata"]["labels"];
            selects
                && it["metadata"]["name"] == owner["spec"]["serviceName"]
                && it["spec"]["publishNotReadyAddresses"] == true
        };
        if let Some(service) = self.objects.iter().find(names_it) {
            let line = format!("{} {name}.{}\n", host.address, text(&service["metadata"]["name"]));
            self.names.borrow_mut().insert(name.clone(), line);
            fs::write("/etc/hosts.new", self.names.borrow().values().cloned().collect::<String>()).unwrap();
            fs::rename("/etc/hosts.new", "/etc/hosts").unwrap();
        }
        let arguments = list(&template["spec"]["containers"][0]["args"]).iter().map(text);
        let mut command = self.command(&owner, &name, &host);
        Pod { process: Running::start(command.args(arguments).stdout(Stdio::null())), host, name, owner }
    }

    /// `kubectl exec`: the exit code, standard output, standard error.
    fn exec(&self, pod: &Pod, line: &str) -> (Option<i32>, String, String) {
        let output = self.command(&pod.owner, &pod.name, &pod.host).args(line.split(' ')).output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    }
}

#[test]
fn pods_of_the_manifests_begin_closed_and_find_each_other_at_new_addresses() {
    on_own_machine(|dir| install_restart_and_restore(dir, &Kubernetes::with_manifests(dir)));
}

#[test]
fn pods_of_a_larger_chart_begin_closed_and_find_each_other_at_new_addresses() {
    on_own_machine(|dir| {
        let mut k8s = Kubernetes::with_chart(dir, LARGER);
        // A restore excludes the backup and `init`, so its Job comes from a second rendering.
        k8s.objects.extend(render("nodes.count=5,restore.enabled=true"));
        install_restart_and_restore(dir, &k8s);
    });
}

fn install_restart_and_restore(dir: &Path, k8s: &Kubernetes) {
    let in_mine = |script: &str| sh(&format!("cd '{}/mine'; {script}", dir.display()));
    let password = in_mine("/usr/bin/pontoon secret >&2; /usr/bin/pontoon user add shop --offline");
    k8s.apply_secret();
    let count = k8s.workload("node")["spec"]["replicas"].as_u64().unwrap() as usize;
    let node = |number| k8s.start("node", number);

    // In any order: the Job waits for the last node.
    let (mut job, proxy) = (k8s.start("init", 0), k8s.start("proxy", 0));
    let mut nodes: Vec<Pod> = (0..count - 1).map(node).collect();
    let (address, path) = nodes[0].probe("readinessProbe");
    await_unready(&address, path, "no cluster yet");
    nodes.push(node(count - 1));
    job.process.wait();
    nodes.iter().chain([&proxy]).for_each(Pod::await_ready);
    assert!(k8s.exec(&proxy, "status").1.contains("plain links are refused"));

    let key = k8s.apply_dashboard_key();
    let dashboard = k8s.start("dashboard", 0);
    dashboard.await_ready();
    let refusal = probe(&dashboard.address("http"), "/").unwrap_err();
    assert!(refusal.contains(" 403 "), "{refusal}");
    let url = format!("http://{}/?key={key}", dashboard.address("http"));
    sh(&format!("curl --silent --show-error --fail --noproxy '*' '{url}'"));
    drop(dashboard);

    let counted = while_counting(log_in(&proxy.address("redis"), "shop", &password), || {
        for number in (0..count).rev() {
            nodes.remove(number).process.terminate();
            nodes.insert(number, node(number));
            nodes[number].await_ready();
        }
    });

    // All at once, and the manifests are applied again meanwhile.
    nodes.clear();
    let mut job = k8s.start("init", 0);
    nodes.extend((0..count).map(node));
    job.process.wait();
    nodes.iter().chain([&proxy]).for_each(Pod::await_ready);
    assert!(k8s.exec(&job, "init --if-new").1.contains("already exists"));

    // A pod cannot write the file, so it is printed, and comes back by way of the Secret.
    let (code, file, said) = k8s.exec(&proxy, "reshard set-weight s1 7 --print");
    assert!(code == Some(0) && file.starts_with("# The cluster") && file.contains("weight = 7"), "{file}{said}");
    let (code, same, _) = k8s.exec(&proxy, "reshard set-weight s1 7");
    assert_eq!((code, same), (Some(1), file));
    let (code, file, said) = k8s.exec(&proxy, "user add second");
    assert!(code == Some(1) && said.contains("cannot be written"), "{said}");
    assert!(!k8s.exec(&proxy, "user list").1.contains("second"));
    let password = said.lines().find_map(|line| line.strip_prefix("the password, shown only this once: ")).unwrap();
    fs::write(dir.join("mine/shards.toml"), file).unwrap();
    in_mine("/usr/bin/pontoon secret add");
    k8s.apply_secret();
    let mut client = log_in(&proxy.address("redis"), "second", password);
    assert_eq!(redis::cmd("GET").arg("{a}").query::<u64>(&mut client).unwrap(), counted);
    let promote = format!("secret promote --config '{}/mine/shards.toml'", dir.display());
    until("all have the second secret", || {
        let said = sh(&format!("/usr/bin/pontoon {promote} 2>&1 || true"));
        if said.contains("drop-old") { Ok(()) } else { Err(said) }
    });
    assert_eq!(k8s.exec(&proxy, "verify").0, Some(0));

    // The cluster is lost with its disks, and the restore Job takes the place of `init`.
    sh(&format!("install -d -o pontoon {DESTINATION}"));
    in_mine(&format!("echo {BACKUP_KEY} > backup.key"));
    k8s.project("pontoon-backup-key", &["backup.key"]);
    let mut backup = k8s.start_optional("backup");
    until("a full copy", || {
        let (code, _, said) = k8s.exec(&backup, "backup --check");
        if code == Some(0) { Ok(()) } else { Err(said) }
    });
    backup.process.terminate();
    let without_key = sh(&format!("! /usr/bin/pontoon backup {DESTINATION} --check 2>&1"));
    assert!(without_key.contains("encrypted"), "{without_key}");
    drop((nodes, proxy));
    sh(&format!("rm -r '{}'/pontoon-[0-9]", dir.display()));
    let (nodes, proxy): (Vec<Pod>, _) = ((0..count).map(node).collect(), k8s.start("proxy", 0));
    for (address, path) in nodes.iter().map(|node| node.probe("readinessProbe")) {
        await_unready(&address, path, "no cluster yet");
    }
    k8s.start_optional("restore").process.wait();
    nodes.iter().chain([&proxy]).for_each(Pod::await_ready);
    let mut client = log_in(&proxy.address("redis"), "second", password);
    assert_eq!(redis::cmd("GET").arg("{a}").query::<u64>(&mut client).unwrap(), counted);
}

fn fails(mut hook: Pod) -> bool {
    let status = until("its end", || hook.process.0.child.try_wait().unwrap().ok_or_else(String::new));
    !status.success()
}

#[test]
fn a_restore_ends_only_when_a_cluster_exists() {
    on_own_machine(|dir| {
        let mut k8s = Kubernetes::with_chart(dir, "restore.enabled=true,restore.manual=true");
        sh(&format!("cd '{}/mine'; /usr/bin/pontoon secret", dir.display()));
        k8s.apply_secret();
        let nodes: Vec<Pod> = (0..3).map(|number| k8s.start("node", number)).collect();
        k8s.start_hook("upgrade").process.wait();

        k8s.set_values("config.version=2");
        assert!(fails(k8s.start_hook("upgrade")));
        assert_eq!(k8s.exec(&nodes[0], "init --if-new").0, Some(0));
        k8s.start_hook("upgrade").process.wait();
    });
}

#[test]
fn one_value_grows_the_cluster_and_shrinks_it_before_a_pod_is_deleted() {
    on_own_machine(|dir| {
        let hash = sh("printf %s password | sha256sum | cut -d ' ' -f 1");
        let values = |version: u64, count: usize| {
            format!("config.version={version},nodes.count={count},users.shop.rules=on #{hash} ~* +@all")
        };
        let mut k8s = Kubernetes::with_chart(dir, &values(1, 3));
        sh(&format!("cd '{}/mine'; /usr/bin/pontoon secret", dir.display()));
        // Argo CD runs the hook before the first installation too.
        k8s.start_hook("upgrade").process.wait();
        k8s.apply_secret();
        let mut nodes: Vec<Pod> = (0..3).map(|number| k8s.start("node", number)).collect();
        k8s.start("init", 0).process.wait();
        let proxy = k8s.start("proxy", 0);
        nodes.iter().chain([&proxy]).for_each(Pod::await_ready);

        // The cluster would hold back a file whose limit is below its data.
        let mut client = log_in(&proxy.address("redis"), "shop", "password");
        redis::cmd("SET").arg("large").arg("x".repeat(2 << 20)).exec(&mut client).unwrap();
        k8s.set_values(&format!("{},config.extra=memory.limit = '1mb'", values(2, 3)));
        assert!(fails(k8s.start_hook("upgrade")));
        k8s.set_values(&format!("{},config.extra=memory.limit = '64mb'", values(2, 3)));
        k8s.start_hook("upgrade").process.wait();

        while_counting(client, || {
            k8s.set_values(&values(2, 4));
            k8s.start_hook("upgrade").process.wait();
            k8s.apply_secret();
            nodes.push(k8s.start("node", 3));
            await_text(&["pontoon-3 follower"], || k8s.exec(&proxy, "status").1);

            // The cluster refuses these files, so Helm must not go on to delete the pod.
            k8s.set_values(&values(1, 3));
            assert!(fails(k8s.start_hook("rollback")));
            k8s.set_values(&values(2, 3));
            assert!(fails(k8s.start_hook("upgrade")));

            // When the hook ends, the node is gone, although the pods still have the old file.
            k8s.set_values(&values(3, 3));
            k8s.start_hook("upgrade").process.wait();
            let status = k8s.exec(&proxy, "status").1;
            assert!(status.contains("version 3") && !status.contains("pontoon-3.pontoon-nodes"), "{status}");
            nodes.remove(3).process.wait();
            k8s.apply_secret();

            // A rollback would start a pod for the drained node. One with the cluster's nodes is harmless.
            k8s.set_values(&values(2, 4));
            assert!(fails(k8s.start_hook("rollback")));
            k8s.set_values(&values(1, 3));
            k8s.start_hook("rollback").process.wait();
        });
        assert_eq!(k8s.exec(&proxy, "verify").0, Some(0));

        // A rollback to a revision without `shop` would leave that user its access.
        k8s.set_values("config.version=1");
        assert!(fails(k8s.start_hook("rollback")));

        // A cluster that does not answer cannot be drained, and `pontoon-2` still has its address.
        nodes.clear();
        k8s.set_values(&format!("{},placement.replicas=1", values(4, 2)));
        assert!(fails(k8s.start_hook("upgrade")));
    });
}

#[test]
fn kubernetes_itself_never_takes_a_second_node() {
    assert_one_node_at_a_time(&yaml(Path::new(&format!("{PACKAGING}/kubernetes/nodes.yaml"))));
    assert_one_node_at_a_time(&render(LARGER));
}

fn assert_one_node_at_a_time(objects: &[Value]) {
    let set = &find(objects, "StatefulSet", "pontoon")["spec"];
    let budget = &find(objects, "PodDisruptionBudget", "pontoon-nodes")["spec"];
    let labels = &set["template"]["metadata"]["labels"];
    assert!(set["podManagementPolicy"] == "Parallel" && set["updateStrategy"]["type"] == "OnDelete");
    assert!(budget["maxUnavailable"] == 1 && budget["selector"]["matchLabels"] == *labels);
    let apart = &set["template"]["spec"]["affinity"]["podAntiAffinity"];
    let apart = &apart["requiredDuringSchedulingIgnoredDuringExecution"][0];
    assert!(apart["topologyKey"] == "kubernetes.io/hostname" && apart["labelSelector"]["matchLabels"] == *labels);
}

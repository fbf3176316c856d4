//! The container file and the manifests. A pod is the process that they describe, with its volumes, at an address that no pod had before.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::{PACKAGING, Running, await_backup, log_in, on_own_machine, package, sh};
use crate::network::Host;
use crate::support::{await_unready, probe, until, while_counting};

/// Stands in for an object store.
const DESTINATION: &str = "/var/backups/pontoon";

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn yaml(path: &Path) -> Vec<Value> {
    let script = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.stdin))))";
    serde_json::from_str(&sh(&format!("/usr/bin/python3 -c '{script}' < '{}'", path.display()))).unwrap()
}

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
    kustomization: Value,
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
            let (address, path) = self.probe(kind);
            until(kind, || probe(&address, path));
        }
    }
}

impl Kubernetes {
    /// With the manifests that the package has, in `dir/mine`.
    fn new(dir: &Path) -> Self {
        let (image, mine) = (build_image(), dir.join("mine"));
        sh(&format!("cp -r /usr/share/doc/pontoon/examples/kubernetes '{}'", mine.display()));
        let kustomization = yaml(&mine.join("kustomization.yaml")).remove(0);
        assert_eq!(kustomization["images"][0]["newTag"], env!("CARGO_PKG_VERSION"));
        let objects = list(&kustomization["resources"]).iter().flat_map(|file| yaml(&mine.join(text(file)))).collect();
        Self { dir: dir.to_owned(), kustomization, objects, image, counter: Cell::new(0), names: RefCell::default() }
    }

    fn object(&self, kind: &str) -> &Value {
        self.objects.iter().find(|object| object["kind"] == kind).unwrap()
    }

    fn next(&self) -> u8 {
        self.counter.replace(self.counter.get() + 1) + 1
    }

    /// Brings the Secret to the pods as the kubelet does: each file is a link through `..data`, which is swapped.
    fn apply_secret(&self) {
        let generator = &self.kustomization["secretGenerator"][0];
        let files: Vec<&str> = list(&generator["files"]).iter().map(text).collect();
        let pod = &self.object("StatefulSet")["spec"]["template"]["spec"];
        let (mode, group) = (&pod["volumes"][0]["secret"]["defaultMode"], &pod["securityContext"]["fsGroup"]);
        sh(&format!(
            "cd '{dir}'; mkdir -p {name}/..{version}; cd {name}; old=$(readlink ..data || true)
             for file in {files}; do install -m {mode:o} -g {group} ../mine/$file ..{version}; [ -L $file ] || ln -s ..data/$file; done
             ln -s ..{version} ..data_tmp; mv -T ..data_tmp ..data; rm -rf $old",
            dir = self.dir.display(),
            name = text(&generator["name"]),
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
        assert_eq!(container["image"], self.kustomization["images"][0]["name"]);
        let mut script = format!("cd '{}'\n", self.dir.display());
        for mount in list(&container["volumeMounts"]) {
            let at = text(&mount["mountPath"]);
            script += &if let Some(volume) = list(&pod["volumes"]).iter().find(|it| it["name"] == mount["name"]) {
                if volume["secret"]["optional"] == true || volume["emptyDir"].is_object() {
                    continue;
                }
                format!("mount --bind -o ro {} {at}\n", text(&volume["secret"]["secretName"]))
            } else {
                assert_eq!(owner["spec"]["volumeClaimTemplates"][0]["metadata"]["name"], mount["name"]);
                let group = &security["fsGroup"];
                format!("install -d -m 2770 -g {group} {name} {name}/lost+found; mount --bind {name} {at}\n")
            };
        }
        script += &format!("cd /; exec setpriv --reuid {user} --regid {group} --clear-groups --pdeathsig keep \"$@\"");
        let mut command = host.command("unshare");
        command.args(["-m", "sh", "-ec", &script, "sh"]).args(&self.image.1);
        for source in list(&container["envFrom"]) {
            let variables = fs::read_to_string(self.dir.join(text(&source["secretRef"]["name"]))).unwrap();
            command.envs(variables.lines().map(|line| line.split_once('=').unwrap()));
        }
        for variable in list(&container["env"]) {
            let is_name = variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name";
            command.env(text(&variable["name"]), if is_name { name } else { text(&variable["value"]) });
        }
        command
    }

    fn start(&self, kind: &str, number: usize) -> Pod {
        self.start_pod(self.object(kind).clone(), number)
    }

    /// Starts the workload of an optional manifest, with the backup's location in its Secret.
    fn start_optional(&self, name: &str) -> Pod {
        fs::write(self.dir.join(format!("pontoon-{name}")), format!("PONTOON_BACKUP_URL={DESTINATION}")).unwrap();
        self.start_pod(yaml(&self.dir.join(format!("mine/{name}.yaml"))).remove(0), 0)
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
fn pods_begin_closed_and_find_each_other_at_new_addresses() {
    on_own_machine(|dir| {
        let k8s = Kubernetes::new(dir);
        let in_mine = |script: &str| sh(&format!("cd '{}/mine'; {script}", dir.display()));
        let password = in_mine("/usr/bin/pontoon secret >&2; /usr/bin/pontoon user add shop --offline");
        k8s.apply_secret();
        let count = k8s.object("StatefulSet")["spec"]["replicas"].as_u64().unwrap() as usize;
        let node = |number| k8s.start("StatefulSet", number);

        // In any order: the Job waits for the last node.
        let (mut job, proxy) = (k8s.start("Job", 0), k8s.start("Deployment", 0));
        let mut nodes: Vec<Pod> = (0..count - 1).map(node).collect();
        let (address, path) = nodes[0].probe("readinessProbe");
        await_unready(&address, path, "no cluster yet");
        nodes.push(node(count - 1));
        job.process.wait();
        nodes.iter().chain([&proxy]).for_each(Pod::await_ready);
        assert!(k8s.exec(&proxy, "status").1.contains("plain links are refused"));

        let counted = while_counting(log_in(&proxy.address("redis"), "shop", &password), || {
            for number in (0..count).rev() {
                nodes.remove(number).process.terminate();
                nodes.insert(number, node(number));
                nodes[number].await_ready();
            }
        });

        // All at once, and the manifests are applied again meanwhile.
        nodes.clear();
        let mut job = k8s.start("Job", 0);
        nodes.extend((0..count).map(node));
        job.process.wait();
        nodes.iter().chain([&proxy]).for_each(Pod::await_ready);
        assert!(k8s.exec(&job, "init --if-new").1.contains("already exists"));

        // A pod cannot write the file, so it is printed, and comes back by way of the Secret.
        let (code, file, said) = k8s.exec(&proxy, "reshard set-weight a 7 --print");
        assert!(code == Some(0) && file.starts_with("# The cluster") && file.contains("weight = 7"), "{file}{said}");
        let (code, same, _) = k8s.exec(&proxy, "reshard set-weight a 7");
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
        let mut backup = k8s.start_optional("backup");
        await_backup(DESTINATION);
        backup.process.terminate();
        drop((nodes, proxy));
        sh(&format!("rm -r '{}'/pontoon-[0-9]", dir.display()));
        let (nodes, proxy): (Vec<Pod>, _) = ((0..count).map(node).collect(), k8s.start("Deployment", 0));
        for (address, path) in nodes.iter().map(|node| node.probe("readinessProbe")) {
            await_unready(&address, path, "no cluster yet");
        }
        k8s.start_optional("restore").process.wait();
        nodes.iter().chain([&proxy]).for_each(Pod::await_ready);
        let mut client = log_in(&proxy.address("redis"), "second", password);
        assert_eq!(redis::cmd("GET").arg("{a}").query::<u64>(&mut client).unwrap(), counted);
    });
}

#[test]
fn kubernetes_itself_never_takes_a_second_node() {
    let objects = yaml(Path::new(&format!("{PACKAGING}/kubernetes/nodes.yaml")));
    let spec = |kind: &str| &objects.iter().find(|object| object["kind"] == kind).unwrap()["spec"];
    let (set, budget) = (spec("StatefulSet"), spec("PodDisruptionBudget"));
    let labels = &set["template"]["metadata"]["labels"];
    assert!(set["podManagementPolicy"] == "Parallel" && set["updateStrategy"]["type"] == "OnDelete");
    assert!(budget["maxUnavailable"] == 1 && budget["selector"]["matchLabels"] == *labels);
    let apart = &set["template"]["spec"]["affinity"]["podAntiAffinity"];
    let apart = &apart["requiredDuringSchedulingIgnoredDuringExecution"][0];
    assert!(apart["topologyKey"] == "kubernetes.io/hostname" && apart["labelSelector"]["matchLabels"] == *labels);
}

"""The scenarios. `run` starts this program inside an empty lab, with the name of one of them."""

import base64
import json
import os
import re
import shutil
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))

import redis
import yaml
from cluster import container, is_running
from lab import LAB_VALUES, Lab
from shell import log, sh, until


def faults(lab):
    cluster = lab.cluster
    writer = lab.install()

    log("kill -9 of a shard's leader")
    leader = f"pod {cluster.status()['shards'][0]['leader']}"
    killed = container(cluster.get(leader))
    sh(f"ctr --namespace k8s.io tasks kill --signal SIGKILL {killed['containerID'].removeprefix('containerd://')}")
    until("it restarts", lambda: container(cluster.get(leader))["restartCount"] > killed["restartCount"])
    cluster.await_ready()
    writer.check()

    log("all pods restart at new addresses")
    addresses = {pod["status"]["podIP"] for pod in cluster.pods("node,proxy")}
    cluster.delete_pods("-l 'app.kubernetes.io/component in (node,proxy)'")
    cluster.await_ready()
    assert addresses.isdisjoint(pod["status"]["podIP"] for pod in cluster.pods("node,proxy"))
    writer.check()

    log("a node loses its volume")
    volume = cluster.get("pvc data-pontoon-1")["spec"]["volumeName"]
    lab.follow("Recovery", "delete pvc data-pontoon-1")
    cluster.await_settled()
    assert cluster.get("pvc data-pontoon-1")["spec"]["volumeName"] != volume
    until("all 18 replicas are alive", lambda: [replica["alive"] for replica in cluster.replicas()] == [True] * 18)
    writer.check()


def scaling(lab):
    def dashboard_key():
        (key,) = lab.follow("Dashboard", "get secret").values()
        return key

    cluster = lab.cluster
    writer = lab.install(dashboard={"enabled": True})
    key = dashboard_key()

    log("two more nodes, and two more shards")
    lab.upgrade(nodes={"count": 5}, placement={"shards": 8})
    cluster.await_ready()
    cluster.await_shards(8)
    until("all nodes have replicas", lambda: len({replica["node"] for replica in cluster.replicas()}) == 5)
    writer.check()

    log("without DNS, the hook cannot drain the nodes")
    with lab.dns_stopped():
        lab.expect_refusal("may hold data", nodes={"count": 3})
        assert cluster.node_count() == 5
        writer.check()

    log("with DNS, it drains them")
    lab.upgrade(nodes={"count": 3})
    assert {replica["node"] for replica in cluster.replicas()} == {"pontoon-0", "pontoon-1", "pontoon-2"}
    assert cluster.node_count() == 3
    cluster.await_ready()
    sh("kubectl delete pvc data-pontoon-3 data-pontoon-4")
    writer.check()

    log("an upgrade overwrites a manual edit of the Secret")
    edit = "# edited by hand\n"
    Path("edit.json").write_text(json.dumps({"data": {"shards.toml": encode(edit + shards_toml(cluster))}}))
    sh("kubectl patch secret pontoon --patch-file edit.json")
    assert edit in shards_toml(cluster)
    lab.upgrade()
    assert edit not in shards_toml(cluster)
    writer.check()

    log("the upgrades have kept the dashboard's key, which is not in its log")
    assert dashboard_key() == key
    sh("kubectl rollout status deployment/pontoon-dashboard")
    assert key not in sh("kubectl logs deployment/pontoon-dashboard")


def encode(text):
    return base64.b64encode(text.encode()).decode()


def shards_toml(cluster):
    return base64.b64decode(cluster.get("secret pontoon")["data"]["shards.toml"]).decode()


def upgrade(lab):
    def releases():
        status = lab.cluster.status()
        return {process["release"] for process in status["nodes"] + status["proxies"]}

    lab.use_release("old")
    writer = lab.install(**LAB_VALUES)
    assert releases() == {lab.version}, f"the old program is not release {lab.version}"
    old_feature_level = lab.cluster.status()["level"]

    lab.use_release("new")
    lab.upgrade()
    sh("packaging/kubernetes/update-nodes")
    until(f"all processes run {lab.version}", lambda: releases() == {lab.version})
    writer.check()

    sh("kubectl exec pontoon-0 -- pontoon upgrade --finish")
    assert lab.cluster.status()["level"] > old_feature_level
    writer.check()


def backup(lab):
    lab.start_object_store()
    writer = lab.install()
    lab.follow("Backup and restore", "generic pontoon-backup --from-env-file")
    writer.check()

    log("the backup cannot be read without the key")
    check = "unset PONTOON_BACKUP_OPTIONAL_KEY_FILE; ! pontoon backup --check 2>&1"
    assert "encrypted" in sh(f"kubectl exec deployment/pontoon-backup -- sh -c '{check}'")

    log("the client writes until the proxies are gone, and the stopping backup stores the last writes")
    lab.follow("Backup and restore", "--replicas 0")
    writer.stop()
    sh("helm uninstall pontoon")

    lab.follow("Backup and restore", "restore.enabled=true")
    lab.finish_restore("Backup and restore", writer)


def recover_in_place(lab):
    # The catalog must survive the loss of the other two nodes.
    writer = lab.install(config={"extra": '[catalog]\nnodes = ["pontoon-2"]'})
    lab.lose_majority(writer)
    writer.start()
    lab.follow("Recovery", "recover --in-place")
    assert "PONTOON_DISK_LOST" not in json.dumps([pod["spec"] for pod in lab.cluster.pods("node")])
    writer.check()


def recover_elsewhere(lab):
    writer = lab.install()
    lab.lose_majority(writer)
    lab.follow("Recovery", "restore.manual=true")
    lab.finish_restore("Recovery", writer)


def no_cluster(lab):
    lab.configure_trial()
    install = "helm install pontoon packaging/helm/pontoon -f values.yaml"

    log("the hook refuses to end a restore that has created no cluster")
    sh(f"{install} --set restore.enabled=true,restore.manual=true")
    lab.cluster.await_running()
    until("all nodes answer", lambda: all(node["alive"] for node in lab.cluster.status()["nodes"]))
    lab.expect_refusal("cannot end the restore")
    log("a retry is refused too, although the last revision has failed")
    lab.expect_refusal("cannot end the restore")
    assert not lab.cluster.pods("init")
    assert not lab.cluster.status().get("cluster")
    sh("helm uninstall pontoon")
    until("the nodes have ended", lambda: not lab.cluster.pods("node"))

    log("with more nodes than machines, `init` waits, and ends long before its grace period of 30 s")
    sh(f"{install} --set nodes.shareMachines=false")
    init = "-l app.kubernetes.io/component=init"
    until("`init` waits for nodes", lambda: "waiting for" in sh(f"kubectl logs {init}", quiet=True))
    sh(f"kubectl delete pod {init} --timeout 15s")


def small_pods(lab):
    small = {"resources": {"limits": {"memory": "256Mi"}}}
    writer = lab.install(nodes=small, proxies=small)
    value = os.urandom(256 * 1024)
    stored = []
    try:
        for number in range(1024):
            key = f"shop:large:{number}"
            writer.client.set(key, value)
            stored.append(key)
    except redis.OutOfMemoryError as error:
        log(f"full after {len(stored)} values: {error}")
    else:
        raise AssertionError("pods of 256Mi accepted 256 MiB of data")
    assert len(stored) >= 128, "pods of 256Mi hold less than 32 MiB"

    for key in stored:
        assert writer.client.get(key) == value, f"{key} is lost or wrong"
        writer.client.delete(key)
    writer.check()
    for pod in lab.cluster.pods("node,proxy"):
        assert is_running(pod) and container(pod)["restartCount"] == 0, container(pod)


def manifests(lab):
    shutil.copytree("packaging/kubernetes", "manifests")
    os.chdir("manifests")
    path = Path("kustomization.yaml")
    patches = re.search(r"# patches:\n(#.*\n)+", path.read_text())[0]
    kustomization = yaml.safe_load(path.read_text().replace(patches, re.sub(r"(?m)^# ", "", patches)))
    kustomization["images"][0]["newName"] = LAB_VALUES["image"]["repository"]
    path.write_text(yaml.safe_dump(kustomization))

    outputs = lab.follow("Without Helm", "user add")
    writer = lab.start_writer(next(output for command, output in outputs.items() if "user add" in command))
    lab.follow("Without Helm", "add-shard")
    lab.cluster.await_shards(7)
    writer.check()


def ipv6(lab):
    writer = lab.install()
    assert all(":" in address["ip"] for pod in lab.cluster.pods("node,proxy") for address in pod["status"]["podIPs"])
    lab.upgrade()
    writer.check()


def main(name, staging):
    lab = Lab(Path(staging))
    try:
        globals()[name.replace("-", "_")](lab)
    except Exception:
        for cluster in (lab.cluster, lab.restored):
            cluster.print_diagnostics()
        raise


if __name__ == "__main__":
    main(*sys.argv[1:])

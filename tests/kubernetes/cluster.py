"""Observes the Pontoon cluster of one namespace."""

import json
from dataclasses import dataclass

from shell import CommandFailed, sh, until


def is_running(pod):
    containers = pod["status"].get("containerStatuses", [])
    return "deletionTimestamp" not in pod["metadata"] and any("running" in each["state"] for each in containers)


def is_ready(pod):
    return is_running(pod) and container(pod)["ready"]


def container(pod):
    return pod["status"]["containerStatuses"][0]


@dataclass(frozen=True)
class Cluster:
    namespace: str

    def get(self, what):
        return json.loads(sh(f"kubectl -n {self.namespace} get {what} -o json", quiet=True))

    def pods(self, components):
        return self.get(f"pods -l 'app.kubernetes.io/component in ({components})'")["items"]

    def address(self):
        return self.get("service pontoon")["spec"]["clusterIP"]

    def node_count(self):
        return self.get("statefulset pontoon")["spec"]["replicas"]

    def status(self, pod="pontoon-2"):
        # The exit code also reports the faults that the scenarios inject.
        report = sh(f"kubectl -n {self.namespace} exec {pod} -- pontoon status --json", check=False, quiet=True)
        if not report:
            raise CommandFailed(f"{pod} returned no status")
        return json.loads(report)

    def delete_pods(self, which):
        """Deletes pods together. kubectl itself waits forever for a pod that is replaced as its watch begins."""
        deleted = {pod["metadata"]["uid"] for pod in self.get(f"pods {which}")["items"]}
        sh(f"kubectl -n {self.namespace} delete pods {which} --wait=false")
        until("they are gone", lambda: deleted.isdisjoint(pod["metadata"]["uid"] for pod in self.get("pods")["items"]))

    def await_running(self):
        count = self.node_count()
        until(f"{count} nodes run", lambda: [is_running(pod) for pod in self.pods("node")] == [True] * count)

    def await_ready(self):
        count = self.node_count()
        until(f"{count} nodes are ready", lambda: [is_ready(pod) for pod in self.pods("node")] == [True] * count)
        until("all proxies are ready", lambda: {is_ready(pod) for pod in self.pods("proxy")} == {True})

    def await_settled(self):
        sh(f"kubectl -n {self.namespace} exec pontoon-2 -- pontoon status --watch --until-settled >/dev/null")

    def await_shards(self, count):
        until(f"{count} shards own slots", lambda: sum(each["slots"] > 0 for each in self.status()["shards"]) == count)
        self.await_settled()

    def replicas(self):
        return [replica for shard in self.status()["shards"] for replica in shard["replicas"]]

    def print_diagnostics(self):
        kubectl = f"timeout 30 kubectl -n {self.namespace}"
        sh(f"{kubectl} get pods,jobs,pvc -o wide", check=False)
        sh(f"{kubectl} events --types Warning", check=False)
        sh(f"{kubectl} logs -l app.kubernetes.io/name=pontoon --prefix --tail 40 --ignore-errors", check=False)
        sh(f"{kubectl} exec pontoon-2 -- pontoon status", check=False)

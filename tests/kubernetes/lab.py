"""The scenarios' fixture: an operator's working directory inside the lab, and the lab's DNS and object store."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import manual
import yaml
from cluster import Cluster
from shell import CommandFailed, sh, sh_confirming, until
from writer import Writer, connect

HERE = Path(__file__).resolve().parent
LAB_VALUES = yaml.safe_load((HERE / "lab-values.yaml").read_text())
S3_USER = "made-up"
S3_PASSWORD = "made-up-password"


def merged(old, new):
    """Merges recursively. As in Helm, `None` deletes a key."""
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    both = old | {key: merged(old.get(key), value) for key, value in new.items()}
    return {key: value for key, value in both.items() if value is not None}


def set_values(values):
    if values:
        path = Path("values.yaml")
        path.write_text(yaml.safe_dump(merged(yaml.safe_load(path.read_text()), values)))


class Lab:
    def __init__(self, staging):
        # Anywhere else, kubectl could reach a real cluster.
        if socket.gethostname() != "lab" or "KUBE_LAB" not in os.environ:
            sys.exit("scenarios run only inside the lab: use tests/kubernetes/run")
        self._staging = staging
        self._manual = manual.Manual(staging)
        self.cluster = Cluster("default")
        self.restored = Cluster("new")
        os.chdir(Path.home())
        self.use_release("new")

    def use_release(self, name):
        """Switches to the program, image and `packaging` folder of the `old` or the `new` release."""
        release = self._staging / name
        shutil.rmtree("packaging", ignore_errors=True)
        shutil.copytree(release / "packaging", "packaging")
        self.version = yaml.safe_load(Path("packaging/helm/pontoon/Chart.yaml").read_text())["appVersion"]
        sh(f"PATH='{release}':$PATH")
        sh(f"'{HERE}/kube-lab' _image localhost/pontoon:{self.version} '{release}/pontoon'")

    def follow(self, heading, phrase):
        """Executes the manual's block that contains `phrase`, and returns the output of each command."""
        block = self._manual.find(heading, phrase)
        outputs = {}
        for command in block.commands():
            outputs[command] = sh_confirming(command) if " -it " in command else sh(command)
        self._manual.record(block)
        return outputs

    def configure_trial(self):
        self.follow("Kubernetes", "pontoon secret")
        self.follow("Kubernetes", "shareMachines")

    def install(self, **values):
        """Installs the trial with additional values, and returns a running writer."""
        self.configure_trial()
        set_values(values)
        self.follow("Kubernetes", "helm install")
        return self.start_writer(sh("echo $password", quiet=True))

    def start_writer(self, password):
        self._password = password
        writer = Writer(connect(self.cluster.address(), password))
        writer.check()
        return writer

    def upgrade(self, **values):
        set_values(values)
        self.follow("Scaling and other changes", "helm upgrade")

    def expect_refusal(self, reason, **values):
        """Checks that the hook stops an upgrade, and logs `reason`."""
        try:
            self.upgrade(**values)
        except CommandFailed:
            assert reason in sh("kubectl logs job/pontoon-upgrade"), f"the hook did not log '{reason}'"
        else:
            raise AssertionError("the hook allowed the upgrade")

    def finish_restore(self, heading, writer):
        """Ends the restore, and moves a stopped writer to the restored cluster."""
        self.follow(heading, "helm -n new upgrade")
        writer.client = connect(self.restored.address(), self._password)
        writer.start()
        writer.check()

    def lose_majority(self, writer):
        """Gives two nodes empty volumes. A recovery keeps only what the survivor has, so the writer is stopped first."""
        writer.stop()
        until("no replica lags", lambda: {replica["lag"] for replica in self.cluster.replicas()} == {0})
        sh("kubectl delete pvc data-pontoon-0 data-pontoon-1 --wait=false")
        self.cluster.delete_pods("pontoon-0 pontoon-1")
        self.cluster.await_running()

    @contextlib.contextmanager
    def dns_stopped(self):
        def resolves():
            return sh("getent hosts kubernetes.default", check=False, quiet=True)

        pid_file = Path("/run/coredns.pid")
        os.kill(int(pid_file.read_text()), signal.SIGKILL)
        until("lookups fail", lambda: not resolves())
        yield
        server = subprocess.Popen(["coredns", "-conf", "Corefile"], cwd=os.environ["KUBE_LAB"])
        pid_file.write_text(str(server.pid))
        until("lookups succeed", resolves)

    def start_object_store(self):
        """Starts MinIO, which ends with the lab, and writes `backup.env` and `backup.key`."""
        address = f"{socket.gethostbyname('lab')}:9000"
        login = {"MINIO_ROOT_USER": S3_USER, "MINIO_ROOT_PASSWORD": S3_PASSWORD}
        env = os.environ | login | {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        minio = Path(sys.executable).with_name("minio")
        subprocess.Popen([minio, "server", "--quiet", "--address", address, "objects"], env=env)
        create_bucket = (
            f"curl -sS --fail -X PUT -w '%{{http_code}}' --aws-sigv4 aws:amz:us-east-1:s3 --user {S3_USER}:{S3_PASSWORD} "
            f"-H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' http://{address}/backups"
        )
        until("the bucket exists", lambda: sh(create_bucket, quiet=True) == "200")
        sh("openssl rand -hex 32 >backup.key")
        Path("backup.env").write_text(
            "PONTOON_BACKUP_URL=s3://backups/shop\n"
            f"AWS_ENDPOINT_URL=http://{address}\n"
            f"AWS_ACCESS_KEY_ID={S3_USER}\n"
            f"AWS_SECRET_ACCESS_KEY={S3_PASSWORD}\n"
            "AWS_EC2_METADATA_DISABLED=true\n"
        )

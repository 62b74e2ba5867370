"""Real etcd on the same hosts, with the same names and certificates."""

import contextlib
import subprocess

from support.node_processes import ENVIRONMENT, spawn, wait_until
from support.virtual_network import PORT

from .deployment import AFFECTED, HEALTHY, PASSWORD, USER, VOTERS, Deployment, host_name, run

PEER_PORT = 2380


class EtcdControl(Deployment):
    def __init__(self, logs):
        super().__init__(logs, flags=["--logger=zap", "--bcrypt-cost=4", "--pre-vote"])
        self.needs_init, self.members = False, list(VOTERS)
        # Like Roost's tokens, and unlike etcd's simple ones, signed tokens survive a restore.
        key = self.home / "jwt.key"
        run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", key)
        self.flags.append(f"--auth-token=jwt,priv-key={key},sign-method=ES256,ttl=1h")

    def peer_url(self, index):
        return f"http://{host_name(index)}:{PEER_PORT}"

    def member_flags(self, index):
        members = ",".join(f"m{other}={self.peer_url(other)}" for other in self.members)
        return [
            f"--name=m{index}",
            f"--data-dir={self.data(index)}",
            f"--initial-cluster={members}",
            f"--initial-advertise-peer-urls={self.peer_url(index)}",
        ]

    def command(self, index):
        return [
            *self.network.enter(self.hosts[index]),
            "etcd",
            *self.member_flags(index),
            f"--listen-peer-urls=http://0.0.0.0:{PEER_PORT}",
            f"--listen-client-urls=https://0.0.0.0:{PORT}",
            f"--advertise-client-urls=https://{self.endpoint(index)}",
            f"--cert-file={self.host_files(index)}/node.pem",
            f"--key-file={self.host_files(index)}/node.key",
        ]

    def etcdctl(self, *arguments, index=HEALTHY):
        """Retries, because etcd refuses to change members for a few seconds after each change."""
        command = ["etcdctl", f"--endpoints=https://{self.endpoint(index)}", *arguments]
        command += [f"--cacert={self.tls.ca}", f"--user=root:{PASSWORD}"]
        wait_until(lambda: subprocess.run(command, env=ENVIRONMENT).returncode == 0, arguments)

    def member_id(self, index):
        return int(self.call(index, "maintenance/status")["header"]["member_id"])

    def create(self):
        for index in VOTERS:
            self.start(index)
        self.wait_until_ready()
        for user in "root", USER:
            self.etcdctl("user", "add", f"{user}:{PASSWORD}")
            self.etcdctl("role", "add", user)
            self.etcdctl("user", "grant-role", user, user)
        for prefix in "app/", "/service/":
            self.etcdctl("role", "grant-permission", USER, "--prefix", "readwrite", prefix)
        self.etcdctl("auth", "enable")
        self.token_file.write_text(self.log_in(USER))
        self.token = self.log_in("root")

    def lead(self, index):
        self.call(self.leader(), "maintenance/transfer-leadership", targetID=self.member_id(index))

    def stop(self, index):
        self.processes[index].terminate()
        self.processes.pop(index).wait(60)

    @contextlib.contextmanager
    def delaying_disk(self, milliseconds):
        command = ["strace", "-fq", "-o", "/dev/null", "-p", self.processes[AFFECTED].pid]
        command += ["--trace=fdatasync", f"--inject=fdatasync:delay_exit={milliseconds}ms"]
        tracer = spawn(command)
        yield
        tracer.terminate()
        tracer.wait()

    def is_disk_full(self):
        has_exited = self.processes[AFFECTED].poll() is not None
        return has_exited and "no space left" in self.log(AFFECTED).read_text()

    def did_free_space(self):
        self.start(AFFECTED)

    def add_members(self, *indexes):
        for index in indexes:
            self.etcdctl("member", "add", f"m{index}", f"--peer-urls={self.peer_url(index)}")
            self.members.append(index)
            self.start(index, "--initial-cluster-state=existing")
            wait_until(lambda: self.serves(index), "the new member")

    def replace(self, old, new):
        self.etcdctl("member", "remove", f"{self.member_id(old):x}")
        self.members.remove(old)
        self.add_members(new)

    def back_up(self):
        self.etcdctl("snapshot", "save", self.backup)

    def prepare_restore(self):
        for index in VOTERS:
            flags = [*self.member_flags(index), "--initial-cluster-token=restored"]
            self.etcdctl("snapshot", "restore", self.backup, *flags)

    def restore(self):
        for index in VOTERS:
            self.start(index)

    def recover(self, survivor, others):
        self.stop(survivor)
        self.members = [survivor]
        self.start(survivor, "--force-new-cluster")
        self.wait_until_ready()
        self.add_members(*others)


CONTROLS = {"etcd": EtcdControl}

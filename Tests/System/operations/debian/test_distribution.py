"""Uses the last commit as a new user would, on a minimal installation of another Debian release."""

import json
from pathlib import Path

import pytest

from support.node_processes import BIN, ROOT

from ..deploy.guide import read_sections
from ..machines import PATH, Container, Network, isolated, run, step

pytestmark = [pytest.mark.nightly, pytest.mark.root]

CHECKOUT = "/home/reader/roost"
# In Swift's container images, the toolchain shares its directories with the rest of the system.
TOOLCHAIN_FILES = (
    "bin/{clang*,ld.lld,lld,llvm-*,swift*} lib/{clang,libIndexStore*,swift} libexec/swift "
    "share/{clang,pm,swift}"
)

TWO_COMMANDS = """
    time ./cluster.sh start
    ./cluster.sh logs | grep 'starting member' | grep -v 'using io_uring'
    time swift test >~/tests.log 2>&1 ||
        { grep -aE -A3 '✘|^↳.*expected|: error: |Fatal' ~/tests.log; exit 1; }
    grep -a 'Test run with [1-9]' ~/tests.log
    # The TLS tests must not have been skipped.
    grep -a 'Suite TLSSessionTests passed' ~/tests.log
    ./cluster.sh clean
"""

SECURE_CLUSTER = """
    ./cluster.sh start --tls
    eval "$(./cluster.sh env)"
    kvctl auth enable --timeout 120s
    kvctl user set billing 'write orders/' --timeout 120s
    kvctl token create billing --timeout 120s >~/billing.token
    export ROOST_TOKEN_FILE=~/billing.token
    kvctl put orders/17 paid --timeout 120s
    ./cluster.sh kill leader
    until ./cluster.sh status; do sleep 1; done
    test "$(kvctl get orders/17 --timeout 120s)" = paid
    [[ $(kvctl put invoices/17 paid --timeout 120s 2>&1) == *'permission denied'* ]]
    ./cluster.sh clean
"""

SERVICE = """
    kvctl setup workstation
    cp roost-setup/hosts/workstation/* /etc/roost/
    systemctl enable --now roost
    kvctl init --timeout 120s
    kvctl put greeting hello --timeout 120s
    systemctl restart roost
    test "$(kvctl get greeting --timeout 120s)" = hello
    test "$(stat --format %U /var/lib/roost/identity)" = roost
"""


class Workstation(Container):
    """A container with this machine's Swift toolchain, in which io_uring is blocked."""

    def __init__(self, network):
        super().__init__(network, "workstation")
        paths = json.loads(run("swift", "-print-target-info").stdout)["paths"]
        prefix = Path(paths["runtimeResourcePath"]).parents[1]
        copy = f'cp --archive --parents {TOOLCHAIN_FILES} "$0"'
        run("bash", "-c", copy, self.path("/usr/local"), cwd=prefix)

    def run_as(self, user, script):
        """Runs the container until a script ends, stopping at the script's first failure."""
        (self.directory / "console").write_text("")
        # A process that entered a running container would escape its seccomp filter.
        self.start(
            "--as-pid2",
            f"--user={user}",
            f"--chdir={CHECKOUT}",
            "--system-call-filter=~io_uring_setup",
            # Debian 13 keeps /tmp in memory, so it is small on a small machine.
            "--tmpfs=/tmp:size=1g,mode=1777",
            *("bash", "-euxo", "pipefail", "-c", script),
        )
        status = self.process.wait(timeout=3600)
        print(self.log(), flush=True)
        assert status == 0, f"the script exited with status {status}"

    def install(self, packages):
        """Installs packages from the cache in the root file system."""
        self.run_as("root", f"apt-get install -y --no-install-recommends {packages} >/dev/null")


@isolated()
@pytest.mark.requires("dpkg-shlibdeps", "git", "swift")
def test_new_user_builds_tests_and_installs_on_debian_13():
    with Network("debian-trixie", ["workstation"]) as network:
        workstation = Workstation(network)
        run("git", "clone", ROOT, workstation.path(CHECKOUT))
        workstation.run_as("root", "useradd reader && chown -R reader: ~reader")
        step("The two commands, with only the toolchain's dependencies")
        workstation.run_as("reader", TWO_COMMANDS)
        step("A cluster with TLS and authentication")
        workstation.run_as("reader", SECURE_CLUSTER)

        step("The whole README, with the clients that it uses")
        workstation.install("curl etcd-client python3-pytest redis-tools")
        tests = "Tests/System/operations/readme -m '' -k 'not release_build'"
        workstation.run_as("reader", f"ROOST_REQUIRE_ALL=1 python3 -m pytest {tests}")

        step("The Debian package")
        environment = {"PATH": PATH, "ROOST_BIN_DIR": BIN, "DPKG_DEB_COMPRESSOR_TYPE": "none"}
        environment["HOME"] = workstation.path("/root")
        build, install = read_sections("INSTALL.md")["Debian package"]
        run("bash", "-ec", build.script, cwd=ROOT, env=environment)
        workstation.install("dbus systemd-sysv")
        workstation.boot()
        workstation.shell(install.script + SERVICE)

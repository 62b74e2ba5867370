"""Builds the image with Buildah, and runs the documented `docker run` commands with Podman."""

import json
import os
import re
import shlex
import shutil
import signal
import tarfile
from pathlib import Path

import pytest

from support.browser import expect, open_tab
from support.node_processes import BIN, ROOT

from ..crashes import EXIT_TIMEOUT, TRAP_SIGNAL, build_trap_library, check_report, check_trap_report
from ..deploy.guide import read_sections
from ..images import (
    BUILD,
    build,
    buildah,
    create_base_images,
    use_private_network,
    use_private_storage,
)
from ..machines import CGROUPS, eventually, isolated, run, step

pytestmark = [pytest.mark.nightly, pytest.mark.root]

GUIDE = ROOT / "Docs/operations/CONTAINERS.md"
URL = "http://127.0.0.1:7401/"

# These settings let Podman run inside another container, without systemd or netfilter.
CONTAINERS_CONF = """
[containers]
cgroups = "disabled"
default_ulimits = []
log_driver = "k8s-file"
netns = "slirp4netns"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "crun"
"""


def documented_arguments(subcommand):
    """Returns the arguments of a `docker` command on the installation page."""
    script = "".join(block.script for block in read_sections("INSTALL.md")["Container image"])
    [command] = re.findall(rf"^docker {subcommand} (.*)", script.replace("\\\n", ""), re.M)
    return shlex.split(command)


def mount(image):
    return Path(buildah("mount", buildah("from", "--pull-never", image)))


def build_package():
    """Runs the first stage on a checkout with private files. Returns the package's directory."""
    shutil.copytree(ROOT, "checkout", ignore=shutil.ignore_patterns(".*build", ".git", ".roost"))
    for directory in (".git", ".build", "roost-setup", "other", "Docs/deploy/roost-setup"):
        Path("checkout", directory).mkdir(exist_ok=True)
        Path("checkout", directory, "private").touch()
    build("checkout", "builder", "--target=checkout")
    root = mount("builder")
    leaked = list((root / "src").rglob("private"))
    assert not leaked, leaked
    return root / "packages"


def check_documentation(root):
    """Checks that the image has every page that a message or a configuration file refers to."""
    files = [root / "usr/bin/kvd", root / "usr/bin/kvctl", *(root / "usr/share/roost").iterdir()]
    pages = {page for file in files for page in re.findall(rb"Docs/[\w/]+\.md", file.read_bytes())}
    assert pages
    for page in pages:
        assert (root / "usr/share/doc/roost" / page.decode()).is_file(), page


def check_merge():
    """Merges two copies of the image, which are labeled with different architectures."""
    architectures = ["amd64", "arm64"]
    for name in architectures:
        os.mkdir(name)
        container = buildah("from", "--pull-never", "roost")
        buildah("config", "--arch", name, container)
        archive = f"{name}/roost-1.2.3-image-{name}.tar"
        buildah("commit", "--quiet", container, f"docker-archive:{archive}:copy")
        run("gzip", "--fast", archive)
        run("sh", "-c", "sha256sum roost* >SHA256SUMS", cwd=name)
    run(ROOT / ".ci/merge-release.sh", "v1.2.3", "merged", *architectures)
    assert run("sha256sum", "--check", "SHA256SUMS", cwd="merged").stdout.count(": OK") == 3
    with tarfile.open("merged/roost-1.2.3-image.oci.tar") as archive:

        def read_blob(descriptor):
            return json.load(archive.extractfile("blobs/" + descriptor["digest"].replace(":", "/")))

        [index] = json.load(archive.extractfile("index.json"))["manifests"]
        for name, image in zip(architectures, read_blob(index)["manifests"], strict=True):
            assert image["platform"]["architecture"] == name, image
            assert read_blob(read_blob(image)["config"])["architecture"] == name, image


def start_node(name, arguments):
    run("podman", "run", "--detach", "--pull=never", "--name", name, *arguments)
    eventually(
        "the node is listening",
        lambda: "admin.socket" in run("podman", "exec", name, "ls", "/data").stdout,
    )
    run("podman", "exec", name, "kvctl", "put", "greeting", "hello", "--timeout", "1m")


def check_setup():
    """Runs `kvctl setup` from the image, with the guide's shell function."""
    [function] = re.findall(r"^kvctl\(\) \{.*?^\}$", GUIDE.read_text(), re.M | re.S)
    script = f'docker() {{ podman "$@"; }}\n{function}\nkvctl setup --shared --no-save roost-0'
    run("bash", "-euc", script, env=os.environ | {"IMAGE": "roost"})
    assert Path("roost-setup/hosts/all/node.pem").is_file()


def check_development_node():
    # The documented port may be in use on the real network.
    use_private_network()
    arguments = documented_arguments("run")
    start_node("documented", arguments)
    assert run("podman", "exec", "documented", "id", "-u").stdout.strip() == "7401"
    eventually(
        "the node is ready",
        lambda: not run("curl", "--fail", URL + "readyz", check=False).returncode,
    )
    value = run(BIN / "kvctl", "get", "greeting", "--timeout", "1m", env={"HOME": os.getcwd()})
    assert value.stdout.strip() == "hello", value.stdout
    with open_tab() as tab:
        tab.page.goto(URL)
        tab.find("nav a", "Keys").click()
        expect(tab.find("main a", "greeting")).to_be_visible()
    run("podman", "stop", "documented")

    step("the image's defaults don't expose a node")
    refused = run(
        "podman", "run", *(word for word in arguments if word != "--allow-remote"), check=False
    )
    assert refused.returncode and "--allow-remote" in refused.stdout, refused.stdout
    start_node("default", ["-p", "127.0.0.1:7401:7401", "roost", "--dev"])
    assert run("curl", URL, check=False).returncode
    run("podman", "stop", "--time=120", "default")
    assert run("podman", "wait", "default").stdout.strip() == "0", "SIGTERM didn't stop the node"


def check_crashes():
    """Crashes a node that is its container's first process, which can't kill itself."""

    def log_after_exit(name, number):
        status = run("podman", "wait", name, timeout=EXIT_TIMEOUT).stdout
        assert int(status) == 128 + number
        return run("podman", "logs", name).stdout

    build_trap_library("trap.so")
    trap = ["-v", "./trap.so:/trap.so", "-e", "LD_PRELOAD=/trap.so", "-e", "TRAP_FILE=/data/trap"]
    start_node("trapped", [*trap, "roost", "--dev"])
    assert run("podman", "exec", "trapped", "kvctl", "get", "greeting").stdout.strip() == "hello"
    # The container may end before this command does.
    run("podman", "exec", "trapped", "touch", "/data/trap", check=False)
    check_trap_report(log_after_exit("trapped", TRAP_SIGNAL))

    start_node("aborted", ["roost", "--dev"])
    run("podman", "kill", "--signal=ABRT", "aborted")
    check_report(log_after_exit("aborted", signal.SIGABRT), signal.SIGABRT)


@isolated(keeps_network=True)
@pytest.mark.requires(
    *("buildah", "chromium", "clang", "crun", "curl", "ip", "podman", "slirp4netns"),
    modules=["playwright"],
)
def test_image_builds_runs_and_merges():
    run("mount", "-t", "cgroup2", "cgroup2", CGROUPS)
    use_private_storage(CONTAINERS_CONF)
    create_base_images()
    step("build the package from a checkout")
    packages = build_package()
    step("build the image from the checkout, and from the package")
    run(*BUILD, *documented_arguments("build"), cwd="checkout")
    check_documentation(mount("roost"))
    build(packages, "roost", "--build-arg", "SOURCE=release")
    check_documentation(mount("roost"))
    step("run a development node")
    check_development_node()
    step("crash a node")
    check_crashes()
    step("create certificates")
    check_setup()
    step("merge two architectures")
    check_merge()

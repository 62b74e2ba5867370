"""Builds the container image with Buildah, in a test that has a mount namespace of its own.

A minimal Debian system replaces both base images, and prebuilt programs replace the Swift build.
"""

import ctypes
import os
import re
from pathlib import Path

from support.node_processes import BIN, ROOT
from support.prerequisites import require_installed

from .machines import PATH, run

DOCKERFILE = ROOT / "Docs/deploy/Dockerfile"
BUILD = ["buildah", "build", "--pull-never", "--layers", "--network=host"]
CLONE_NEWNET = 0x40000000


def use_private_storage(containers_conf):
    """Hides this machine's images and containers, and changes to an empty directory."""
    for path in ("/run", "/dev/shm", "/var/lib/containers"):
        run("mount", "--mkdir", "-t", "tmpfs", "tmpfs", path)
    os.mkdir("/run/test")
    os.chdir("/run/test")
    Path("containers.conf").write_text(containers_conf)
    os.environ.update(
        CONTAINERS_CONF="/run/test/containers.conf",
        STORAGE_DRIVER="overlay",
        BUILDAH_ISOLATION="chroot",
    )


def use_private_network():
    """Leaves the real network, which a build needs to install packages."""
    assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
    run("ip", "link", "set", "lo", "up")


def buildah(*arguments):
    return run("buildah", *arguments, stderr=None).stdout.strip()


def build(context, tag, *options):
    run(*BUILD, "-f", DOCKERFILE, "-t", tag, *options, context)


def create_base_images():
    archive = require_installed("debian-slim") / "root.tar"
    tags = dict(re.findall(r"^FROM (\w+):(\S+)", DOCKERFILE.read_text(), re.M))
    container = buildah("from", "scratch")
    buildah("add", container, archive, "/")
    buildah("config", "--env", f"PATH={PATH}", container)
    buildah("commit", "--quiet", container, f"debian:{tags['debian']}")
    buildah("copy", container, BIN / "kvd", BIN / "kvctl", "/prebuilt/")
    buildah("config", "--env", "ROOST_BIN_DIR=/prebuilt", container)
    buildah("commit", "--quiet", container, f"swift:{tags['swift']}")


def build_from_package(tag):
    run(ROOT / ".ci/package-deb.sh", "package", env=os.environ | {"ROOST_BIN_DIR": BIN})
    build("package", tag, "--build-arg", "SOURCE=release")


def debian_image():
    return re.search(r"^FROM (debian:\S+)", DOCKERFILE.read_text(), re.M)[1]

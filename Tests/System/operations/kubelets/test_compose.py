"""Follows the guide's section on Docker Compose, with Podman as the container engine."""

import os
import subprocess
from pathlib import Path

import pytest

from support.node_processes import BIN, ROOT

from .. import images
from ..deploy.guide import read_sections, run_blocks
from ..machines import eventually, run
from .cluster import configuration, own_host

pytestmark = [pytest.mark.nightly, pytest.mark.root, own_host]

SOCKET = Path("/run/podman.socket")
ENDPOINTS = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"]
COMPOSE = "docker compose -f Docs/deploy/compose.yaml"


def shell(script):
    # Compose also runs without the Docker CLI, of which it is usually a plugin.
    script = 'docker() { docker-compose "${@:2}"; }\n' + script
    environment = os.environ | {"DOCKER_HOST": f"unix://{SOCKET}", "HOME": os.getcwd()}
    return run("bash", "-euo", "pipefail", "-c", script, cwd=ROOT, env=environment)


def kvctl(endpoint, *arguments):
    options = ["--endpoints", endpoint, "--timeout", "1m"]
    return run(BIN / "kvctl", *arguments, *options, env={"HOME": os.getcwd()}).stdout.strip()


def check_health():
    containers = shell(f"{COMPOSE} ps --quiet").stdout.split()
    assert len(containers) == 3, containers
    for container in containers:
        # Without systemd, Podman doesn't schedule the checks.
        eventually(
            f"{container} is healthy",
            lambda: not run("podman", "healthcheck", "run", container, check=False).returncode,
        )


@pytest.mark.requires("buildah", "docker-compose", "iptables", "podman", "runc")
def test_compose_file():
    images.use_private_storage(configuration("containers.conf"))
    images.create_base_images()
    images.build_from_package("roost")
    images.use_private_network()
    subprocess.Popen(["podman", "system", "service", "--time=0", f"unix://{SOCKET}"])
    eventually("Podman is listening", SOCKET.exists)

    [block] = read_sections("CONTAINERS.md")["Docker Compose"]
    run_blocks([block], shell)
    check_health()
    kvctl(ENDPOINTS[0], "put", "greeting", "hello")

    # The data must outlast the containers, whose addresses may change.
    shell(f"{COMPOSE} down; {COMPOSE} up -d")
    check_health()
    for endpoint in ENDPOINTS:
        assert kvctl(endpoint, "get", "greeting") == "hello"

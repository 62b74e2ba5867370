"""The scripts that create a release's artifacts."""

import os
import shutil
from pathlib import Path

import pytest

from support.node_processes import BIN, ROOT
from support.programs import run_program

from ..machines import Machine, Network, isolated, run
from .guide import read_sections

pytestmark = [pytest.mark.nightly, pytest.mark.root]

SERVICE = """
    kvctl setup node1
    cp roost-setup/hosts/node1/* /etc/roost/
    systemctl enable --now roost
    kvctl init --timeout 120s
    kvctl put greeting hello --timeout 120s
    test "$(ps -o user= -C kvd)" = roost
"""


@pytest.mark.requires("git", "dpkg-shlibdeps", "readelf")
def test_release_scripts_create_valid_artifacts():
    run_program(Path(__file__).with_name("release.sh"), env={"ROOST_BIN_DIR": str(BIN)})


@isolated()
@pytest.mark.requires("git", "dpkg-shlibdeps", "ssh-keygen")
def test_archive_from_installation_page_runs_service():
    build, install = read_sections("INSTALL.md")["Archive"]
    with Network("debian", ["node1"]) as network:
        # Only the real machine has the checkout and the packaging tools.
        script = build.replacing("~", str(network.directory)).script
        run("bash", "-ec", script, cwd=ROOT, env=os.environ | {"ROOST_BIN_DIR": str(BIN)})
        server = Machine(network, "node1", disabled_services=["prometheus"])
        shutil.copytree(network.directory / "roost-files", server.path("/root"), dirs_exist_ok=True)
        server.shell(install.script + SERVICE)

"""The scripts that create a release's artifacts."""

from pathlib import Path

import pytest

from support.node_processes import BIN
from support.programs import run_program

pytestmark = [pytest.mark.nightly, pytest.mark.root]


@pytest.mark.requires("git", "dpkg-shlibdeps", "readelf")
def test_release_scripts_create_valid_artifacts():
    run_program(Path(__file__).with_name("release.sh"), env={"ROOST_BIN_DIR": str(BIN)})

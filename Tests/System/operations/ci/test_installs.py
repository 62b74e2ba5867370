"""CI's tool cache never uses an installation that failed, hasn't finished, or is out of date."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from support.node_processes import ENVIRONMENT, ROOT, wait_until
from support.programs import run

# The shell has no `set -e`. The code is in a variable, so that it isn't one of the arguments.
SCRIPT = """
source .ci/support.sh
installer() { eval "$code"; }
install_once "$tool" installer "$0"
"""


@pytest.fixture
def tool(tmp_path):
    return tmp_path / "tool"


def install(tool, code, version="1.0", status=0):
    """Runs shell code as the tool's installer, and returns the names of the installed files."""
    environment = ENVIRONMENT | {"tool": tool, "code": code}
    run("bash", "-uc", SCRIPT, version, status=status, env=environment, cwd=ROOT)
    return [path.name for path in tool.glob("[!.]*")]


@pytest.mark.parametrize(
    "failure, status", [("false", 1), ("kill -KILL $$", -9)], ids=["failed", "killed"]
)
def test_replaces_partial_installation(tool, failure, status):
    assert install(tool, f'touch "$tool/partial"; {failure}', status=status) == ["partial"]
    assert install(tool, 'touch "$tool/complete"') == ["complete"]
    # A complete installation isn't repeated.
    assert install(tool, "false") == ["complete"]


def test_second_run_waits_for_installation(tool):
    with ThreadPoolExecutor() as pool:
        first = pool.submit(install, tool, 'touch "$tool/partial"; sleep 0.5')
        wait_until((tool / "partial").exists, "the installer")
        install(tool, "false")
        first.result()


def test_reinstalls_when_arguments_change(tool):
    for version in ("1.0", "1.0.1", "1.0"):
        assert install(tool, 'touch "$tool/$1"', version) == [version]
        assert install(tool, "false", version) == [version]

"""What cluster.sh builds, in a checkout with a fake toolchain."""

import time

import pytest

from .workstation import Script

# While Sources/Edited.swift is missing, a build creates it, as if the user had saved it meanwhile.
FAKE_SWIFT = r"""#!/bin/sh
cd "${0%/*}/.."
[ "$1" != --version ] || exec echo "Swift version ${FAKE_VERSION:-6.3.1} (swift-RELEASE)"
case $* in *'-c release'*) output=.build/release ;; *) output=.build/debug ;; esac
output=${FAKE_OUTPUT:-$output}
case $* in *--show-bin-path*) exec echo "$PWD/$output" ;; esac
[ -e Sources/Edited.swift ] || { sleep 1 && touch Sources/Edited.swift; }
echo '[1/4] Compiling'
[ -z "${FAKE_WAIT:-}" ] || timeout 120 sh -c 'until grep -q % "$FAKE_WAIT"; do sleep 0.1; done'
mkdir -p $output
for name in kvd kvctl; do cp /bin/false $output/$name; done
"""


@pytest.fixture
def checkout(shell):
    checkout = shell.clone("checkout")
    (checkout / "Sources/Edited.swift").touch()
    (checkout / "toolchain").mkdir()
    (checkout / "toolchain/swift").write_text(FAKE_SWIFT)
    (checkout / "toolchain/swift").chmod(0o755)
    path = f"{checkout}/toolchain:{shell.environment['PATH']}"
    shell.environment |= {"PATH": path, "ROOST_BIN_DIR": "", "ROOST_HOME": shell.home}
    return checkout


@pytest.fixture
def script(shell, checkout):
    return Script(shell, checkout, "--name", "fake", "--port", shell.reserve_ports())


def start_and_list_builds(script, *options, **variables):
    # With --tls, `start` stops right after the build, because the fake kvctl has no certificates.
    script("start", "--tls", *options, status=1, **variables)
    return sorted(path.name for path in (script.checkout / ".build").iterdir())


def pretend_to_create_cluster(script):
    (script.shell.home / "fake/cluster").write_text(f"3 {script.options[-1]} 1\n")


def test_rebuilds_file_saved_during_build(script, checkout):
    (checkout / "Sources/Edited.swift").unlink()
    assert "building Roost" in script("build")
    assert "building Roost" in script("build")
    assert script("build") == ""


def test_prints_build_progress_without_terminal(script, shell, checkout):
    # This build lasts until the first line of progress.
    output = checkout / "output"
    with output.open("w") as file:
        assert shell.spawn(*script.command("build"), stdout=file, FAKE_WAIT=output).wait() == 0
    assert output.read_text().startswith("building Roost\nbuilding Roost: 25% after ")


def test_starts_release_build_if_present(script):
    script("build")
    assert start_and_list_builds(script) == ["release"]


def test_starts_debug_build_until_release_is_requested(script, shell):
    assert start_and_list_builds(script) == ["debug"]
    pretend_to_create_cluster(script)
    assert ".build/debug" in script("env")
    assert "stopped" in script("stop", "--release")
    (shell.home / "fake/cluster").unlink()
    assert start_and_list_builds(script, "--release") == ["debug", "release"]
    pretend_to_create_cluster(script)
    assert ".build/release" in script("env")


def test_rebuilds_debug_programs_linked_after_edit(script, checkout):
    assert start_and_list_builds(script) == ["debug"]
    assert script("start", "--tls", status=1) == "error: can't generate certificates"
    # `swift test` may link a debug program after a change that it didn't compile.
    (checkout / "Sources/Edited.swift").touch()
    time.sleep(1)
    for name in ("kvd", "kvctl"):
        (checkout / ".build/debug" / name).touch()
    assert script("start", "--tls", status=1).startswith("building Roost")


@pytest.mark.parametrize("version", ["6.4", "6.30", "7.0"])
def test_starts_release_build_with_other_toolchain(script, version):
    # Debug builds can be stale with these toolchains.
    assert start_and_list_builds(script, FAKE_VERSION=version) == ["release"]


def test_links_products_of_other_build_systems(script, checkout):
    for products in (".build/native/release", ".build/out/Products/Release-linux"):
        (checkout / "Package.swift").touch()
        assert "building Roost" in script("build", FAKE_OUTPUT=products)
        assert (checkout / ".build/release/kvd").samefile(checkout / products / "kvd")


def test_repeats_build_that_failed_after_linking(script, checkout):
    assert start_and_list_builds(script, "--release") == ["release"]
    (checkout / "Sources/Edited.swift").unlink()
    (checkout / "toolchain/swift").write_text(FAKE_SWIFT + "exit 1\n")
    (checkout / "Package.swift").touch()
    assert "build failed" in script("build", status=1)
    assert "build failed" in script("build", status=1)
    assert "deleted cluster" in script("clean")

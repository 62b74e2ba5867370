"""Tests the package's version, its frozen API, and what pip installs."""

import ast
import inspect
import re
import sys
from pathlib import Path

import pytest
import roost

from support import frozen
from support.node_processes import ROOT
from support.programs import run

from .helpers import KVD_FLAGS

PROJECT = ROOT / "Sources/Clients/Python"
APPLICATION = """
import roost
with roost.Client() as client, client.lock("app/installed") as lock:
    client.put("app/installed", roost.__version__, lock=lock)
    with client.mirror("app/") as mirror:
        print(mirror["app/installed"].value.decode(), roost.__file__, sep="\\n")
"""


def describe(name, kind):
    """Yields a class's public bases, attributes, methods, and parameters."""
    yield name
    for base in kind.__mro__:
        if base is not kind and base.__name__ in (*vars(roost), "Exception", "Mapping"):
            yield f"{name} is a subclass of {base.__name__}"
        if not base.__module__.startswith("roost."):
            continue
        for field, annotation in vars(base).get("__annotations__", {}).items():
            yield f"{name}.{field}: {annotation}"
        for node in ast.walk(ast.parse(inspect.getsource(base))):
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                if ast.unparse(node.value) == "self" and not node.attr.startswith("_"):
                    yield f"{name}.{node.attr}"
            elif isinstance(node, ast.FunctionDef):
                # Only a client creates instances of the other classes.
                if node.name == "__init__" and name not in ("Client", "Error"):
                    continue
                if not node.name.startswith("_") or node.name.endswith("__"):
                    yield from describe_member(f"{name}.{node.name}", getattr(base, node.name))


def describe_member(name, member):
    if isinstance(member, property):
        yield f"{name}: {inspect.signature(member.fget).return_annotation}"
        return
    signature = inspect.signature(member)
    parameters = [item for item in signature.parameters.values() if item.name not in ("self", "_")]
    required = ", ".join(item.name for item in parameters if item.default is item.empty)
    yield f"{name}({required}) -> {signature.return_annotation}"
    for position, item in enumerate(parameters, 1):
        place = "keyword" if item.kind is item.KEYWORD_ONLY else f"argument {position}"
        yield f"{name} {place} {item}"


def test_version_matches_programs():
    version = roost.__version__.replace("rc", "-rc.")
    assert f'"{version}' in (ROOT / "Sources/Support/Base/Program.swift").read_text()


def test_api_is_frozen():
    public = [item for item in vars(roost).items() if not item[0].startswith("_")]
    problems = frozen.compare("python", [line for item in public for line in describe(*item)])
    assert not problems, "\n".join(problems)


def test_readme_links_have_form_that_release_process_rewrites_for_pypi():
    links = re.findall(r"\]\(([^)#]+)", (PROJECT / "README.md").read_text())
    assert links
    for link in links:
        is_in_repository = link.startswith("../../../") and (PROJECT / link).is_file()
        assert is_in_repository or link.startswith("https://"), link


def modules(package):
    return {path.relative_to(package): path.read_text() for path in package.rglob("*.py")}


@pytest.mark.requires(modules=["pip", "flit_core"])
@pytest.mark.kvd_flags(*KVD_FLAGS)
def test_installed_package_is_complete_and_works(limited_access, tmp_path):
    pip, python = [sys.executable, "-m", "pip"], tmp_path / "venv/bin/python"
    # The build uses the pinned backend, so nothing is downloaded.
    offline = ["--no-index", "--no-build-isolation", "--check-build-dependencies"]
    page = (ROOT / "Docs/operations/INSTALL.md").read_text()
    [source] = re.findall(r"^pip install (\./\S+)$", page, re.M)
    run(*pip, "wheel", *offline, "--wheel-dir", tmp_path, source, cwd=ROOT)
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv")
    run(*pip, "--python", python, "install", "--no-index", *tmp_path.glob("*.whl"))

    output = run(python, "-I", "-c", APPLICATION, env=limited_access.environment)
    version, path = output.splitlines()
    package = Path(path).parent
    assert version == roost.__version__
    assert package.is_relative_to(tmp_path / "venv")
    assert (package / "py.typed").exists()
    [license_file] = package.parent.glob("roost_kv-*.dist-info/licenses/LICENSE")
    assert license_file.read_text() == (ROOT / "LICENSE").read_text()
    assert modules(package) == modules(PROJECT / "roost")

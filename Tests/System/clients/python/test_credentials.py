"""Checks that kvctl and the client act as the same user, given the same settings.

The cluster's certificates come from an intermediate CA, whose sibling must not be trusted.
"""

import shutil
import subprocess
import sys

import pytest

from support.node_processes import ENVIRONMENT, RoostCluster
from support.programs import PYTHON_ENVIRONMENT, run

from .helpers import KVD_FLAGS

pytestmark = [
    pytest.mark.requires("openssl"),
    pytest.mark.parametrize("program", ["kvctl", "python"]),
]
READER = "certificate=reader.pem key=reader.key"
WRITER = "certificate=writer.pem key=writer.key"
# The variables, the options, and the resulting user or a part of the error.
CASES = [
    ("", "", "admin"),
    (f"ca=ca.pem {READER}", "", "reader"),
    (READER, "", "reader"),
    (f"endpoints=NODE {READER}", "", "reader"),
    (f"cluster=roost {READER}", "cluster=roost", "reader"),
    (READER, "cluster=roost", "reader"),
    (READER, "ca=ca.pem", "reader"),
    (READER, WRITER, "writer"),
    ("key=writer.key", "certificate=writer.pem", "writer"),
    ("ca=ca.pem", "", "admin"),
    ("ca=ca.pem endpoints=NODE", "", "admin"),
    ("", "ca=ca.pem", "admin"),
    ("token_file=writer.token", "", "writer"),
    ("token_file=writer.token", READER, "reader"),
    ("endpoints=127.0.0.1:1 token_file=writer.token", "endpoints=NODE", "another cluster"),
    ("", "cluster=token", "writer"),
    (READER, "cluster=token", "reader"),
    ("ca=sibling.pem", "ca=ca.pem", "admin"),
    ("cluster=other", "cluster=roost", "admin"),
    (f"ca=bundle.pem endpoints=NODE {READER}", "", "reader"),
    ("ca=bundle.pem", "", "differs from"),
    ("ca=bundle.pem endpoints=NODE", "", "differs from"),
    (f"ca=sibling.pem {READER}", "", "differs from"),
    ("", "ca=bundle.pem cluster=token", "differs from"),
    (f"cluster=other {READER}", "cluster=roost", "another cluster"),
    ("cluster=other token_file=writer.token", "endpoints=NODE", "another cluster"),
    ("endpoints=127.0.0.1:1 token_file=writer.token", "cluster=roost", "another cluster"),
    (READER, "cluster=other", "ROOST_TLS_CA"),
    ("certificate=reader.pem", "", "together"),
]
# Each user can read a shorter list of these keys, so the first readable one has its name.
USERS = ["admin", "writer", "reader"]
GET = """
import sys, roost
client = roost.Client(**dict(word.split("=") for word in sys.argv[2:]), timeout=120)
print(client.get(sys.argv[1]).value.decode())
"""


class IntermediateNodes(RoostCluster):
    def kvctl(self, *arguments):
        if not (self.home / "roost-setup").exists():
            (self.home / "roost-setup").mkdir(0o700)
            self.issue("root", "root")
            self.issue("roost-setup/ca", "issuer", "root")
            self.issue("sibling", "sibling", "root")
        return super().kvctl(*arguments)

    def issue(self, stem, name, issuer=None, is_ca=True):
        command = "openssl req -config /dev/null -x509 -nodes -days 9999 -newkey ed25519"
        command += f" -subj /CN={name} -keyout {stem}.key -out {stem}.pem"
        command += f" -addext basicConstraints=critical,CA:{str(is_ca).upper()}"
        command += f" -CA {issuer}.pem -CAkey {issuer}.key" if issuer else ""
        run(*command.split(), cwd=self.home)

    def concatenate(self, name, *parts):
        (self.home / name).write_text("".join((self.home / part).read_text() for part in parts))


def prefixed(setting):
    return f"tls_{setting}" if setting.startswith(("ca=", "certificate=", "key=")) else setting


def outcome(nodes, program, variables, options, flags=("--timeout", "120s")):
    """Returns the user as which a program acts, or else its last error."""
    environment = ENVIRONMENT | PYTHON_ENVIRONMENT | {"ROOST_HOME": nodes.home / "profile"}
    for setting in variables.replace("NODE", nodes.endpoints[0]).split():
        name, value = prefixed(setting).split("=")
        environment[f"ROOST_{name.upper()}"] = value
    settings = options.replace("NODE", nodes.endpoints[0]).split()
    for user in USERS:
        if program == "kvctl":
            command = [nodes.bin_dir / "kvctl", "get", user, *flags]
            command += [f"--{prefixed(setting).replace('_', '-')}" for setting in settings]
        else:
            command = [sys.executable, "-c", GET, user, *settings]
        result = subprocess.run(
            command, cwd=nodes.home, env=environment, text=True, capture_output=True
        )
        if "permission denied" not in result.stderr:
            break
    return result.stdout.strip() or result.stderr


@pytest.fixture(scope="module")
def cluster():
    with IntermediateNodes(1, KVD_FLAGS, is_secure=True) as nodes:
        for index, user in enumerate(USERS):
            nodes.kvctl("put", user, user)
            if user != "admin":
                token = nodes.add_user(user, *(f"read {key}" for key in USERS[index:]))
                (nodes.home / f"{user}.token").touch(0o600)
                (nodes.home / f"{user}.token").write_text(token)
                nodes.kvctl("setup", "--client", user)
        for path in [nodes.setup / "ca.pem", *nodes.setup.glob("clients/*")]:
            shutil.copy(path, nodes.home)
        nodes.concatenate("bundle.pem", "ca.pem", "sibling.pem")
        files = [f"--tls-{name}={path}" for name, path in nodes.tls._asdict().items()]
        nodes.kvctl(
            "cluster", "add", "token", *nodes.endpoints, *files, "--token-file=writer.token"
        )
        nodes.kvctl("cluster", "add", "other", "127.0.0.1:1")
        nodes.kvctl("cluster", "use", "roost")
        nodes.issue("forged", "admin", "sibling", is_ca=False)
        nodes.concatenate("forged.pem", "forged.pem", "sibling.pem")
        yield nodes


def describe(variables, options, _):
    return f"variables({variables})-options({options})".replace(" ", ",")


@pytest.mark.parametrize(
    "variables, options, expected", CASES, ids=[describe(*case) for case in CASES]
)
def test_settings_select_user(cluster, program, variables, options, expected):
    actual = outcome(cluster, program, variables, options)
    if expected in USERS:
        assert actual == expected
    else:
        assert expected in actual


def test_rejects_certificate_from_sibling_ca(cluster, program):
    actual = outcome(cluster, program, "", "certificate=forged.pem key=forged.key", flags=())
    assert actual not in USERS

"""Selects a cluster and credentials by the same rules as kvctl (see its `Target` type)."""

from __future__ import annotations

import ipaddress
import os
import re
import urllib.parse
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple, Union

File = Union[str, "os.PathLike[str]"]

_LOCAL_CLUSTER = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403"
_SECONDS_PER_UNIT = {"ms": 0.001, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}


class Address(NamedTuple):
    """A host and a port, or the path of a Unix socket and None."""

    host: str
    port: int | None

    def __str__(self) -> str:
        if self.port is None:
            return f"unix:{self.host}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_local(self) -> bool:
        try:
            return self.port is None or ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"


class TLSFiles(NamedTuple):
    ca: str
    certificate: str | None
    key: str | None


class Target(NamedTuple):
    """A cluster and the credentials for it. Paths are absolute, since daemons change directory."""

    addresses: list[Address]
    tls: TLSFiles | None
    token_file: str | None


class _Files(NamedTuple):
    ca: str | None
    certificate: str | None
    key: str | None
    token: str | None


class _SavedCluster(NamedTuple):
    name: str
    addresses: list[Address]
    files: _Files


def resolve(
    endpoints: str | Sequence[str] | None,
    cluster: str | None,
    token_file: File | None,
    ca: File | None,
    certificate: File | None,
    key: File | None,
    has_token: bool,
) -> Target:
    """Completes a client's arguments from the environment and the saved clusters."""
    if endpoints is not None and cluster is not None:
        raise ValueError("pass either endpoints or cluster, not both")
    if endpoints is None and cluster is None:
        endpoints, cluster = os.getenv("ROOST_ENDPOINTS"), os.getenv("ROOST_CLUSTER")
    if endpoints is not None and not isinstance(endpoints, str):
        endpoints = ",".join(endpoints)
    if endpoints is not None:
        addresses = _addresses(endpoints)
        if cluster is not None and set(addresses).isdisjoint(_named(cluster).addresses):
            raise ValueError(f"ROOST_ENDPOINTS doesn't match ROOST_CLUSTER ({cluster}); unset one")
        saved = _containing(addresses)
    else:
        saved = _saved_clusters().get("*") if cluster is None else _named(cluster)
        addresses = saved.addresses if saved else _addresses(_LOCAL_CLUSTER)

    # A token overrides a certificate, so the environment's would replace the argument's user.
    if token_file is None and certificate is None:
        token_file = os.getenv("ROOST_TOKEN_FILE")
    if "" in (token_file, ca, certificate, key):
        raise ValueError("the path of a token or TLS file must not be empty")
    files = explicit = _Files(
        _absolute(ca or os.getenv("ROOST_TLS_CA")),
        _absolute(certificate or os.getenv("ROOST_TLS_CERTIFICATE")),
        _absolute(key or os.getenv("ROOST_TLS_KEY")),
        _absolute(token_file),
    )
    if saved:
        _check_environment(saved)
        files = _completed(explicit, saved.files._replace(token=None) if has_token else saved.files)
        # Another CA is acceptable only if it was meant for these addresses, with its own identity.
        if not (files == explicit and (endpoints or ca)) and _differ(files.ca, saved.files.ca):
            raise ValueError(
                f"the CA in {files.ca} differs from that of the saved cluster {saved.name!r}"
            )
    if not files.ca and (files.certificate or files.key or "https://" in (endpoints or "").lower()):
        raise ValueError("TLS requires the cluster's CA certificate; pass ca or set ROOST_TLS_CA")
    if bool(files.certificate) != bool(files.key):
        raise ValueError("a TLS certificate and its key must be specified together")
    tls = TLSFiles(files.ca, files.certificate, files.key) if files.ca else None
    return Target(addresses, tls, files.token)


def _check_environment(saved: _SavedCluster) -> None:
    """Raises if the environment has credentials, and names another cluster than `saved`."""
    names = ("ROOST_TLS_CA", "ROOST_TLS_CERTIFICATE", "ROOST_TLS_KEY", "ROOST_TOKEN_FILE")
    if not (variables := [name for name in names if os.getenv(name)]):
        return
    endpoints = os.getenv("ROOST_ENDPOINTS")
    has_other_endpoints = endpoints and set(_addresses(endpoints)).isdisjoint(saved.addresses)
    if has_other_endpoints or os.getenv("ROOST_CLUSTER", saved.name) != saved.name:
        raise ValueError(
            f"the credentials in the environment are for another cluster than {saved.name!r}; "
            f"unset {', '.join(variables)}"
        )


def _completed(files: _Files, saved: _Files) -> _Files:
    """Fills in a saved cluster's CA and, unless there is another certificate, its identity."""
    files = files._replace(ca=files.ca or saved.ca)
    if not files.certificate and not files.key:
        files = files._replace(certificate=saved.certificate, key=saved.key)
    # A token overrides a certificate, so the saved one would replace another certificate's user.
    if files.certificate == saved.certificate:
        files = files._replace(token=files.token or saved.token)
    return files


def _differ(path: str | None, other: str | None) -> bool:
    if not path or not other or path == other:
        return False
    try:
        return Path(path).read_bytes() != Path(other).read_bytes()
    except OSError:
        return True


def default_timeout() -> float:
    text = os.getenv("ROOST_TIMEOUT") or "30s"
    match = re.fullmatch(r"(\d+\.?\d*|\.\d+) *(ms|s|m|min|h|d)?", text)
    if not match:
        raise ValueError(f"invalid ROOST_TIMEOUT {text!r}: expected a duration such as 30s")
    return float(match[1]) * _SECONDS_PER_UNIT[match[2] or "s"]


def _absolute(path: File | None) -> str | None:
    return os.path.abspath(path) if path else None


def _addresses(endpoints: str) -> list[Address]:
    addresses = [_address(text.strip()) for text in endpoints.split(",") if text.strip()]
    if not addresses:
        raise ValueError("at least one endpoint is required")
    return addresses


def _address(text: str) -> Address:
    if text.startswith("unix:"):
        return Address(os.path.abspath(text.removeprefix("unix:")), None)
    parts = urllib.parse.urlsplit(text if "://" in text else f"http://{text}")
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.path.strip("/"):
        raise ValueError(
            f"invalid endpoint {text!r}: expected HOST:PORT, [IPV6]:PORT, or unix:PATH"
        )
    return Address(parts.hostname, parts.port or 7401)


def _named(name: str) -> _SavedCluster:
    if saved := _saved_clusters().get(name):
        return saved
    raise ValueError(f"saved cluster not found: {name}; see 'kvctl cluster list'")


def _containing(addresses: list[Address]) -> _SavedCluster | None:
    try:
        clusters = _saved_clusters()
    except (OSError, ValueError):
        # Explicit addresses must work even if the saved clusters are unreadable.
        return None
    for name in (os.getenv("ROOST_CLUSTER", ""), "*", *clusters):
        if name in clusters and set(addresses) <= set(clusters[name].addresses):
            return clusters[name]
    return None


def _unescaped(field: str) -> str:
    return field.replace("%20", " ").replace("%25", "%")


def _saved_clusters() -> dict[str, _SavedCluster]:
    """Returns kvctl's saved clusters by name. The current one also has the name `*`."""
    config = os.getenv("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    home = Path(os.getenv("ROOST_HOME") or Path(config, "roost"))
    try:
        lines = (home / "clusters").read_text(encoding="utf-8").splitlines()
    except FileNotFoundError:
        return {}
    clusters = {}
    for line in lines:
        if not line.strip() or line.startswith("#"):
            continue
        pattern = r" *(\* +)?(\S+) +(\S+)((?: +tls-(?:ca|certificate|key)=\S+)*) *"
        if not (match := re.fullmatch(pattern, line)):
            raise ValueError(f"{home}/clusters: expected NAME ADDRESS[,ADDRESS...], got {line!r}")
        is_current, name, endpoints, fields = match.groups()
        files = dict(_unescaped(field).split("=", 1) for field in fields.split())
        ca, certificate, key = (_absolute(files.get(f"tls-{field}")) for field in TLSFiles._fields)
        token = home / "tokens" / name
        token_file = _absolute(token) if os.path.exists(token) else None
        clusters[name] = _SavedCluster(
            name, _addresses(endpoints), _Files(ca, certificate, key, token_file)
        )
        if is_current:
            clusters["*"] = clusters[name]
    return clusters

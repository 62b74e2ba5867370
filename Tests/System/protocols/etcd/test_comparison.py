"""Sends the same random calls to etcd and to Roost, and compares the results.

A seed always produces the same calls. differential/differences.py defines the tolerated
differences.
"""

import contextlib
import random

import pytest

from support.node_processes import ROOT, EtcdCluster

with contextlib.suppress(ImportError):
    from .differential import differences
    from .differential.comparison import Comparison, Mismatch
    from .differential.servers import ETCD_FLAGS, PREFIX, Servers
    from .differential.workload import Workload

pytestmark = pytest.mark.requires(modules=["grpc", "google", "google.protobuf"])
needs_etcd = pytest.mark.requires("etcd", "etcdctl")
without_auth = pytest.mark.setups("plain", "single")


def summarize(counts):
    return ", ".join(f"{name} {count}" for name, count in sorted(counts.items())) or "none"


def compare(nodes, seed, call_count, uses_auth):
    """Makes at least `call_count` calls. With auth, the caller is limited to one prefix."""
    differences.observed.clear()
    with (
        EtcdCluster(1, ETCD_FLAGS) as etcd,
        contextlib.closing(Servers(etcd, nodes, uses_auth)) as servers,
    ):
        print(f"comparing with etcd {servers.etcd_version}", flush=True)
        generator = random.Random(seed)
        comparison = Comparison(servers, generator)
        try:
            Workload(comparison, generator).run(call_count)
            comparison.compare_batching(PREFIX + b"batch")
        except Mismatch as mismatch:
            mismatch.add_note(f"at call {comparison.counts.total()}")
            raise
        finally:
            comparison.close()
    print(f"calls: {summarize(comparison.counts)}")
    print(f"documented differences: {summarize(differences.observed)}")
    print(
        f"{comparison.counts.total()} calls matched, including "
        f"{comparison.gateway_count} through the gateway, {comparison.error_count} errors, "
        f"and {comparison.event_count} watch events"
    )


def test_reference_lists_tolerated_differences_from_etcd():
    page = (ROOT / "Docs/reference/ETCD.md").read_text()
    assert [name for name in differences.NAMES if f"`{name}`" not in page] == []


@needs_etcd
@without_auth
def test_matches_etcd_without_auth(nodes, choose_seed):
    compare(nodes, choose_seed(1), 1400, uses_auth=False)


@needs_etcd
def test_matches_etcd_with_auth(nodes, choose_seed):
    compare(nodes, choose_seed(2), 700, uses_auth=True)


@pytest.mark.nightly
@needs_etcd
@without_auth
def test_matches_etcd_in_long_run_without_auth(nodes, choose_seed, pytestconfig):
    seed = choose_seed(options=["--etcd-calls"])
    compare(nodes, seed, pytestconfig.getoption("etcd_calls"), uses_auth=False)


@pytest.mark.nightly
@needs_etcd
def test_matches_etcd_in_long_run_with_auth(nodes, choose_seed, pytestconfig):
    seed = choose_seed(options=["--etcd-calls"])
    compare(nodes, seed, pytestconfig.getoption("etcd_calls") // 4, uses_auth=True)

"""Stores data on a node that has the memory and disk space that STORAGE.md recommends for it."""

import contextlib
import re
import subprocess

import pytest

from support.node_processes import BIN, ROOT, spawn

from .machines import create_machines

pytestmark = [pytest.mark.nightly, pytest.mark.root, pytest.mark.requires("mkfs.ext4")]

KEY_BYTES = 16
FACTORS = {"Two": 2, "Three": 3, "Four": 4, "Five": 5, "Six": 6, "Seven": 7, "Eight": 8}
UNITS = {"MiB": 1 << 20, "GB": 10**9}


def recommended_mib(resource, key_count, value_bytes):
    page = (ROOT / "Docs/operations/STORAGE.md").read_text()
    row = rf"\| {resource} \| (\w+) times .* plus (\d+) bytes per key and (\d+) (\w+)\."
    factor, overhead, base, unit = re.search(row, page).groups()
    bytes_per_key = FACTORS[factor] * (KEY_BYTES + value_bytes) + int(overhead)
    return (key_count * bytes_per_key + int(base) * UNITS[unit]) >> 20


def alert_threshold():
    rules = (ROOT / "Docs/deploy/alerts.yml").read_text()
    return float(re.search(r"alert: RoostQuotaNearlyFull\n.* >= ([\d.]+)\n", rules)[1])


def import_keys(nodes, token, key_count, value_bytes):
    """Runs `kvctl import` with a token, and returns its exit status."""
    token_file = nodes.home / "token"
    token_file.touch(0o600)
    token_file.write_text(token)
    command = [BIN / "kvctl", "import", "-", "--token-file", token_file]
    process = spawn(command, stdin=subprocess.PIPE, env=nodes.admin_environment, text=True)
    value = "v" * value_bytes
    with contextlib.suppress(BrokenPipeError), process.stdin:
        for number in range(key_count):
            process.stdin.write(f'{{"key":"{number:0{KEY_BYTES}}","value":"{value}"}}\n')
    return process.wait()


# The last case has 1.5 GB of data, because the disk's fixed allowance would hide too low a factor
# with less. It needs a host with over 6 GB of memory.
@pytest.mark.parametrize(
    "key_count, value_bytes", [(1_000_000, 32), (200_000, 1_000), (75_000, 20_000)]
)
def test_recommended_memory_and_disk_hold_data_without_quota_alert(key_count, value_bytes, cleanup):
    memory_mib = recommended_mib("Memory", key_count, value_bytes)
    disk_mib = recommended_mib("Disk space", key_count, value_bytes)
    [machine] = create_machines(1, cleanup, memory_mib=memory_mib, disk_mib=disk_mib)
    nodes = machine.nodes
    machine.start()
    nodes.wait_until_ready()
    nodes.enable_auth()

    status = import_keys(nodes, nodes.add_user("app", "write"), key_count, value_bytes)

    stored = int(nodes.kvctl("get", "-r", "0", "--count"))
    quota, used = map(int, nodes.kvctl("setting", "list").split()[1:3])
    print(
        f"  {memory_mib} MiB of memory and {disk_mib} MiB of disk: {used / quota:.1%} of the quota"
    )
    assert (status, stored) == (0, key_count)
    assert used / quota < alert_threshold()

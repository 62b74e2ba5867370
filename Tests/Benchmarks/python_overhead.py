"""Compares the rate of the Python client's sequential puts with that of a bare http.client loop.

The two alternate in short rounds against the leader, so that other load affects both alike.
The client must be installed, or on PYTHONPATH.
"""

import statistics
import time

import roost

from support.node_processes import RoostCluster

VALUE = b"x" * 100


def seconds(put):
    start = time.perf_counter()
    for _ in range(20):
        put("app/key", VALUE)
    return time.perf_counter() - start


def compare(nodes):
    leader, headers, options = nodes.leader(), {}, {}
    connection = nodes.http_connection(leader)
    if nodes.tls:
        token, token_file = nodes.add_user("app", "write app/"), nodes.home / "token"
        token_file.write_text(token)
        headers["Authorization"] = f"Bearer {token}"
        options = {"token_file": token_file, **nodes.tls._asdict()}

    def put(key, value):
        connection.request("PUT", f"/v1/keys/{key}", value, headers)
        response = connection.getresponse()
        assert response.read() and response.status == 200

    with roost.Client(nodes.endpoints[leader], **options) as client:
        rounds = [(seconds(put), seconds(client.put)) for _ in range(100)]
    low, median, high = statistics.quantiles(bare / ours for bare, ours in rounds)
    rate = 20 / statistics.median(bare for bare, _ in rounds)
    return f"{median:.2f} of {rate:.0f} puts/s (quartiles: {low:.2f} and {high:.2f})"


for size, is_secure in ((1, False), (3, False), (3, True)):
    with RoostCluster(size, ["--no-busy-poll"], is_secure=is_secure) as nodes:
        print(f"cluster of {size}, {'TLS' if is_secure else 'plain'}: {compare(nodes)}")

"""Compares the rate of the client's sequential puts with that of a bare http.client loop.

The two alternate in short rounds against the leader, so that other load affects both alike.
"""

import http.client
import ssl
import statistics
import time

import roost

from support import Nodes

VALUE = b"x" * 100


def seconds(put):
    start = time.perf_counter()
    for _ in range(20):
        put("app/key", VALUE)
    return time.perf_counter() - start


def compare(nodes, options):
    endpoint, headers = nodes.endpoints[nodes.leader()], {}
    connection = http.client.HTTPConnection(endpoint)
    if options:
        context = ssl.create_default_context(cafile=options["ca"])
        context.load_cert_chain(options["certificate"], options["key"])
        connection = http.client.HTTPSConnection(endpoint, context=context)
        headers["Authorization"] = "Bearer " + options["token_file"].read_text().strip()

    def put(key, value):
        connection.request("PUT", f"/v1/keys/{key}", value, headers)
        response = connection.getresponse()
        assert response.read() and response.status == 200

    with roost.Client(endpoint, **options) as client:
        rounds = [(seconds(put), seconds(client.put)) for _ in range(100)]
    low, median, high = statistics.quantiles(bare / ours for bare, ours in rounds)
    rate = 20 / statistics.median(bare for bare, _ in rounds)
    return f"{median:.2f} of {rate:.0f} puts/s (quartiles: {low:.2f} and {high:.2f})"


for size, is_secure in ((1, False), (3, False), (3, True)):
    with Nodes(size, is_secure=is_secure) as nodes:
        options = nodes.user_options("write app/") if is_secure else {}
        print(f"cluster of {size}, {'TLS' if is_secure else 'plain'}: {compare(nodes, options)}")

#!/usr/bin/python3
"""Times large lists and watches on three-member clusters of Roost and etcd, using etcd's API.

Requires Debian's python3-grpcio and python3-protobuf packages. Each result is a median, in seconds.
Responses are decoded only where a workload must inspect them, so that the client stays cheap.
ROOST_BIN_DIR overrides the directory of Roost's programs, and etcd is found on the PATH.
"""

import argparse
import json
import multiprocessing
import queue
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from support.etcd_client import DESCEND, SORT_FIELDS, TIMEOUT, Client, pb
from support.node_processes import EtcdCluster, RoostCluster


def call(client, method, request):
    """Returns the encoded response to a KV request."""
    stub = client.channel.unary_unary(f"/etcdserverpb.KV/{method}")
    return stub(request.SerializeToString(), timeout=TIMEOUT)


def concurrently(function, items, threads=16):
    with ThreadPoolExecutor(threads) as pool:
        return list(pool.map(function, items))


def fill(client, prefix, count, value_size):
    def write(start):
        puts = [
            pb.PutRequest(key=b"%s/%07d" % (prefix, index), value=bytes(value_size))
            for index in range(start, min(start + 125, count))
        ]
        call(client, "Txn", pb.TxnRequest(success=[pb.RequestOp(put=put) for put in puts]))

    concurrently(write, range(0, count, 125), threads=4)


def timed(function, rounds=5):
    def once():
        start = time.monotonic()
        function()
        return time.monotonic() - start

    return statistics.median(once() for _ in range(rounds))


def listing(prefix, **fields):
    return pb.RangeRequest(key=prefix + b"/", range_end=prefix + b"0", **fields)


def time_lists(client, request, count=1, rounds=5):
    def read(_):
        return call(client, "Range", request)

    return timed(lambda: concurrently(read, range(count)), rounds)


def read_pages(client, prefix, stop=None):
    """Lists a prefix in pages of 500 keys at one revision, as Kubernetes does."""
    request = listing(prefix, limit=500)
    while not (stop and stop.is_set()):
        page = pb.RangeResponse.FromString(call(client, "Range", request))
        if not page.more:
            return
        request.key = page.kvs[-1].key + b"\0"
        request.revision = request.revision or page.header.revision


def read_medium_list(client, _stop):
    call(client, "Range", listing(b"large", limit=1500))


def page_through_keys(client, stop):
    read_pages(client, b"keys/a", stop)


def generate_load(port, load, threads, started, stop):
    def repeat(client):
        while not stop.is_set():
            load(client, stop)

    started.set()
    concurrently(repeat, [Client(port) for _ in range(threads)])


def time_get_during(port, load, threads):
    """Returns the latency of a small get while other connections repeat `load`.

    The load has its own process, so that the get doesn't wait for its share of Python's GIL.
    """
    context = multiprocessing.get_context("spawn")
    started, stop, client = context.Event(), context.Event(), Client(port)
    process = context.Process(target=generate_load, args=(port, load, threads, started, stop))
    process.start()
    try:
        started.wait(TIMEOUT)
        time.sleep(0.5)
        latency = timed(lambda: call(client, "Range", pb.RangeRequest(key=b"small")), rounds=1000)
    finally:
        stop.set()
        process.join()
    assert process.exitcode == 0, "the load failed"
    return latency


def watch(client, requests):
    """Creates watches on one stream, and returns its iterator of encoded responses."""
    pending = queue.Queue()
    for request in requests:
        pending.put(pb.WatchRequest(create=request).SerializeToString())
    stream = client.channel.stream_stream("/etcdserverpb.Watch/Watch")
    responses = stream(iter(pending.get, None), timeout=TIMEOUT)
    responses.add_callback(lambda: pending.put(None))
    return responses


def time_fan_out(port, writer):
    clients = [Client(port) for _ in range(500)]
    streams = [watch(client, [pb.WatchCreateRequest(key=b"shared")]) for client in clients]
    for stream in streams:
        next(stream)

    def deliver():
        for _ in range(4):
            call(writer, "Put", pb.PutRequest(key=b"shared", value=bytes(300_000)))
        for stream in streams:
            received = 0
            while received < 4 * 300_000:
                received += len(next(stream))

    seconds = timed(deliver, rounds=3)
    for client in clients:
        client.channel.close()
    return seconds


def time_returning_watchers(client, divisor):
    def put(key):
        response = call(client, "Put", pb.PutRequest(key=key, value=b"x"))
        return pb.PutResponse.FromString(response).header.revision

    revision = put(b"marker")
    fill(client, b"missed", 50_000 // divisor, 64)
    put(b"w5000")

    def catch_up():
        responses = watch(
            client,
            [
                pb.WatchCreateRequest(key=b"w%d" % n, start_revision=revision)
                for n in range(1, 5001)
            ],
        )
        next(data for data in responses if b"w5000" in data)
        responses.cancel()

    return timed(catch_up, rounds=3)


def run_workloads(port, divisor):
    client = Client(port)
    call(client, "Put", pb.PutRequest(key=b"small", value=b"x"))
    get = pb.TxnRequest(success=[pb.RequestOp(range=pb.RangeRequest(key=b"small"))])
    yield "Read-only transaction", timed(lambda: call(client, "Txn", get), rounds=2000)
    yield "5,000 watchers, 50,000 changes behind", time_returning_watchers(client, divisor)
    yield "500 watchers, 4 puts of 300 KB", time_fan_out(port, client)
    fill(client, b"large", 11_000 // divisor, 4096)
    yield "One list of 45 MB", time_lists(client, listing(b"large"))
    newest = listing(
        b"large", limit=10, sort_order=DESCEND, sort_target=SORT_FIELDS.index("mod_revision")
    )
    yield "Newest 10 keys of a 45 MB range", time_lists(client, newest)
    yield "3 lists of 25 MB on one connection", time_lists(client, listing(b"large", limit=6000), 3)
    medium = listing(b"large", limit=1500)
    yield "16 lists of 6 MB on one connection", time_lists(client, medium, 16)
    yield "Small get during 4 lists of 6 MB", time_get_during(port, read_medium_list, threads=4)
    fill(client, b"keys/a", 300_000 // divisor, 64)
    yield "300,000 keys in pages of 500", timed(lambda: read_pages(client, b"keys/a"), rounds=1)
    yield "Small get while paging 300,000 keys", time_get_during(port, page_through_keys, 1)
    counts = pb.TxnRequest(success=[pb.RequestOp(range=listing(b"keys/a", limit=1))] * 128)
    yield "128 counted ranges in one transaction", timed(lambda: call(client, "Txn", counts), 1)
    fill(client, b"keys/b", 700_000 // divisor, 64)
    yield "One page of 1,000,000 keys", time_lists(client, listing(b"keys", limit=500))
    yield "Names of 1,000,000 keys", time_lists(client, listing(b"keys", keys_only=True), rounds=3)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="print one JSON line per result")
    parser.add_argument(
        "--quick",
        action="store_true",
        help="smoke test with 1%% of the keys, which makes the results invalid",
    )
    options = parser.parse_args()
    results = {}
    for system, cluster in ("roost", RoostCluster), ("etcd", EtcdCluster):
        with cluster() as nodes:
            port = nodes.ports[nodes.leader()]
            for name, seconds in run_workloads(port, 100 if options.quick else 1):
                print(f"{system}: {name}: {seconds:.4g} s", file=sys.stderr)
                results.setdefault(name, []).append(seconds)
                if options.json:
                    print(json.dumps({"tag": f"{system} {name}", "ms": seconds * 1000}), flush=True)
    if options.json:
        return
    print("| Workload | Roost | etcd | Speedup |\n| --- | --: | --: | --: |")
    for name, (roost, etcd) in results.items():
        print(f"| {name} | {roost * 1000:.4g} ms | {etcd * 1000:.4g} ms | {etcd / roost:.2f} |")


if __name__ == "__main__":
    main()

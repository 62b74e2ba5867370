"""The sections and rows of the benchmark report. Every cell that a row declares is required."""

from dataclasses import dataclass

ROOST, ETCD, ZOOKEEPER, REDIS, SKELETON = "Roost", "etcd", "ZooKeeper", "Redis", "Skeleton"
# The columns that Roost is compared with. A row's ratio uses the first one that the row has.
PEERS = (ETCD, ZOOKEEPER, REDIS, SKELETON)
SYSTEMS = {
    ROOST: "roost",
    ETCD: "etcd",
    ZOOKEEPER: "zookeeper",
    REDIS: "redis1",
    SKELETON: "skeleton",
}
PROTOCOLS = {"roost": "native", "roost-etcd": "etcd", "roost-redis": "Redis"}


@dataclass
class Row:
    label: str
    # The workload's name in the output of the script that runs it.
    workload: str
    # The name of the system in each column, as in systems.sh.
    systems: dict
    field: str = "per_second"
    unit: str = "/s"
    # The peers for which the chart always includes this row.
    charted: tuple = ()
    # The protocol that Roost is called through. By default, its name in systems.sh implies it.
    protocol: str = ""

    def __post_init__(self):
        self.protocol = self.protocol or PROTOCOLS[self.systems[ROOST].removesuffix("-tls")]

    @property
    def is_higher_better(self):
        return self.unit == "/s"

    def key(self, column):
        """Returns the key of a cell's samples in the results file."""
        return f"{self.systems[column]} {self.workload} {self.field}"


@dataclass
class Section:
    title: str
    description: str
    rows: list


def against(*peers, roost="roost"):
    return {ROOST: roost, **{peer: SYSTEMS[peer] for peer in peers}}


def tls_row(label, workload, roost, **options):
    systems = {
        ROOST: f"{roost}-tls",
        ETCD: "etcd-tls",
        "Roost without TLS": roost,
        "etcd without TLS": "etcd",
    }
    return Row(label, workload, systems, **options)


ALL = against(*PEERS)
STORES = against(ETCD, ZOOKEEPER, REDIS)
REPLICATED = against(ETCD, ZOOKEEPER)
WITH_ETCD = against(ETCD)
ETCD_API = against(ETCD, roost="roost-etcd")
REDIS_API = against(REDIS, roost="roost-redis")
BOTH = {ROOST: "roost", ETCD: "etcd"}

LIST_WORKLOADS = [
    "Read-only transaction",
    "5,000 watchers, 50,000 changes behind",
    "500 watchers, 4 puts of 300 KB",
    "One list of 45 MB",
    "Newest 10 keys of a 45 MB range",
    "3 lists of 25 MB on one connection",
    "16 lists of 6 MB on one connection",
    "Small get during 4 lists of 6 MB",
    "300,000 keys in pages of 500",
    "Small get while paging 300,000 keys",
    "128 counted ranges in one transaction",
    "One page of 1,000,000 keys",
    "Names of 1,000,000 keys",
]

SECTIONS = {
    "headline": Section(
        "Puts and gets",
        "Each of 64 clients waits for a reply before it sends its next request. A run lasts 10 s.",
        [
            Row("Puts, 64 clients", "put:64", ALL, charted=(ETCD, ZOOKEEPER, REDIS)),
            Row("Gets, 64 clients", "get:64", STORES, charted=(ETCD, ZOOKEEPER, REDIS)),
            Row("Puts, 64 clients", "put:64", ETCD_API, charted=(ETCD,)),
            Row("Gets, 64 clients", "get:64", ETCD_API),
        ],
    ),
    "clients": Section(
        "HTTP, kvctl, and the Swift and Python clients",
        "`Tests/Benchmarks/clients.py` calls each leader. The counterpart of the HTTP API is "
        "etcd's JSON gateway, and that of `kvctl get -r` is `etcdctl get`. etcd has no official "
        "client in either language, so it is called with less overhead: from Python with "
        "`http.client`, and from Swift with `kvbench` on one connection. The Swift rows use 6,400 "
        "keys for 3 s, so they can't be compared with the previous table.",
        [
            Row(label, workload, BOTH, "value", unit, protocol=protocol)
            for label, workload, unit, protocol in [
                ("Leader's CPU, list of 30,000 keys", "small", " ms", "HTTP"),
                ("Leader's CPU, list of 10 KB values", "large", " ms", "HTTP"),
                ("Leader's CPU, 100 KB of JSON", "document", " ms", "HTTP"),
                ("kvctl's CPU, list of 30,000 keys", "tool", " ms", "native"),
                ("Python puts, 1 thread", "python-put", "/s", "HTTP"),
                ("Python gets, 1 thread", "python-get", "/s", "HTTP"),
                ("Swift puts, 64 tasks", "swift-put", "/s", "native"),
                ("Swift gets, 64 tasks", "swift-get", "/s", "native"),
            ]
        ],
    ),
    "standard": Section(
        "Other standard workloads",
        "Each client waits for a reply before it sends its next request. A lock cycle is an "
        "acquisition followed by a release, so it takes two writes. ZooKeeper 3.8.0 isn't run "
        "with one client, whose commits can stall (ZOOKEEPER-4537).",
        [
            Row(
                "Median put latency, 1 client",
                "put:1",
                against(ETCD, REDIS, SKELETON),
                "p50_us",
                " µs",
                (ETCD,),
            ),
            Row("Puts, 1,000 clients", "put:1000", ALL, charted=(ETCD,)),
            Row("Gets, 1,000 clients", "get:1000", STORES),
            Row(
                "Median lock/unlock cycle, 1 client",
                "lock:1",
                against(ETCD, REDIS),
                "p50_us",
                " µs",
            ),
            Row("Lock/unlock cycles, 64 clients", "lock:64", STORES, charted=(ETCD,)),
            Row("Lock handoffs, 50 clients on one lock", "lock-contended:50", REPLICATED),
            Row("Renewals of 10,000 leases", "lease", against(ETCD, REDIS)),
            Row(
                "Watch events, 1,000 watchers",
                "watch",
                STORES,
                "events_per_second",
                charted=(ETCD,),
            ),
        ],
    ),
    "distance": Section(
        "Members 1 ms apart",
        "A relay process adds 1 ms to each round trip between members.",
        [Row("Median put latency, members 1 ms apart", "put:1", WITH_ETCD, "p50_us", " µs")],
    ),
    "connections": Section(
        "Connections, large values, and single leases",
        "Roost is accessed through the API of the system that it is compared with.",
        [
            # Renewals run first, so that cleanup after the other workloads can't slow them down.
            Row("Sequential renewals of one lease", "renew", ETCD_API),
            Row("Puts, 5,000 connections", "connections:5000", ETCD_API),
            Row("SET, 3,000 connections", "connections:3000", REDIS_API),
            Row("Puts of 1 MB, 100 on one connection", "large-puts", ETCD_API),
        ],
    ),
    "idle": Section(
        "Idle clients",
        "Each of 3,000 clients has a connection to one of the members, and renews a session or a "
        "lease every 3.3 s. The renewals are evenly spread, and the figures are totals for all "
        "three members. Roost commits every renewal, whereas etcd keeps them in memory.",
        [
            Row(f"{label}, 3,000 idle {kind}", "idle", systems, field, unit)
            for kind, systems in [("sessions", WITH_ETCD), ("leases", ETCD_API)]
            for label, field, unit in [("CPU", "cpu_ms", " ms/s"), ("Log syncs/s", "syncs", "")]
        ],
    ),
    "lists": Section(
        "Lists and watches",
        "`Tests/Benchmarks/lists.py` calls each leader through the etcd API, and the times include "
        "its Python client. A round starts each system and reports the median of 3 to 2,000 "
        "repetitions, except that paging and the 128 ranges are timed once.",
        [Row(name, name, BOTH, "ms", " ms", protocol="etcd") for name in LIST_WORKLOADS],
    ),
    "redis": Section(
        "Redis commands on one key",
        "`redis-benchmark` calls Roost's leader and a single Redis server. The rate limiter is the "
        "usual Lua script with `INCR` and `EXPIRE`.",
        [
            Row("Rate limiter script, 50 clients", "limiter:50", REDIS_API, charted=(REDIS,)),
            Row("Rate limiter script, 500 clients", "limiter:500", REDIS_API),
            Row("HINCRBY of one field, 50 clients", "hincrby", REDIS_API),
            Row("HSET of one field among 5,000, 50 clients", "hset", REDIS_API),
        ],
    ),
    "failover": Section(
        "Failover",
        "Each run kills or freezes the leader of a new cluster, and then attempts a write on each "
        "survivor every 5 ms until one succeeds. All systems use their default timeouts. After "
        "`kill -9`, the kernel closes the leader's connections, which alerts Roost's followers. "
        "After `kill -STOP`, they have to wait for a timeout, as they do when a host loses power.",
        [
            Row(
                "First write after the leader is killed",
                "failover",
                REPLICATED,
                "median_ms",
                " ms",
                (ETCD, ZOOKEEPER),
            ),
            Row(
                "First write after the leader freezes",
                "freeze",
                WITH_ETCD,
                "median_ms",
                " ms",
                (ETCD,),
            ),
        ],
    ),
    "tls": Section(
        "TLS",
        "Client connections use TLS, and peer connections use mutual TLS. These runs use 10,000 "
        "keys.",
        [
            tls_row("Puts with TLS, 64 clients", "put:64", "roost", charted=(ETCD,)),
            tls_row("Gets with TLS, 64 clients", "get:64", "roost"),
            tls_row("Puts with TLS, 64 clients", "put:64", "roost-etcd"),
            tls_row("Gets with TLS, 64 clients", "get:64", "roost-etcd"),
        ],
    ),
    "memory": Section(
        "Memory and restarts after a bulk load",
        "Each key is written once, which is the best case for memory. The table shows the resident "
        "memory of the largest node, 3 seconds after the last write. A restart is the time from "
        "starting all nodes, after `kill -9`, until a write succeeds. **A Roost node should have "
        "1.5 GiB for these keys,** because its "
        "[quota](../operations/STORAGE.md#manage-the-storage-quota) is 3/8 of its memory.",
        [
            Row(
                "Resident memory, 1 million keys",
                "load",
                STORES,
                "max_rss_mb",
                " MiB",
                (ETCD, ZOOKEEPER, REDIS),
            ),
            Row("Restart, 1 million keys", "restart", WITH_ETCD, "milliseconds", " ms"),
        ],
    ),
    "overwrites": Section(
        "Memory and restarts under sustained overwrites",
        "500 clients write each of 100,000 keys (27 MB) ten times, so both systems make a million "
        "writes. The rate is that of the last pass. Roost keeps up to 128 MiB of this history, in "
        "memory. etcd keeps all of it, on disk, until a client compacts it. Memory is the peak "
        "resident size of the largest node.",
        [
            Row("Sustained overwrites, 500 clients", "overwrites", WITH_ETCD),
            Row("Peak memory under overwrites", "peak", WITH_ETCD, "max_rss_mb", " MiB", (ETCD,)),
            Row("Restart after overwrites", "restart", WITH_ETCD, "milliseconds", " ms"),
        ],
    ),
    "overload": Section(
        "Elections under overload",
        "Both clusters run at the same time for 10 minutes, next to 40 CPU-bound processes, and "
        "500 clients saturate each with puts. Elections are counted as the increase in term. A "
        "probe sends up to 10 more puts per second, with a 5-second timeout.",
        [
            Row("Elections under overload", "overload", BOTH, "term_increase", "", protocol="etcd"),
            Row(
                "Failed probes under overload", "overload", BOTH, "failed_puts", "", protocol="etcd"
            ),
        ],
    ),
}

"""Generates calls from a seed. The choices depend only on the seed and on etcd's responses."""

from support import etcd_client as api
from support.etcd_client import pb

from . import differences as limits
from . import services
from .servers import PREFIX

KIB, MIB = 1 << 10, 1 << 20
PREFIX_END = PREFIX[:-1] + b"0"
BULK, BULK_END = PREFIX + b"~/", PREFIX + b"~0"

KEYS = [
    PREFIX + bytes([letter]) + suffix
    for letter in b"abcdef"
    for suffix in (b"", b"\0", b"/1", b"/2", b"\xff")
]
# Keys that the ordinary user may not access.
FOREIGN_KEYS = [b"\0", b"a", PREFIX[:-1], PREFIX_END, b"\xff", b"\xff\xff"]

# Sizes at which a value is handled differently: varints, small replies, allocator size classes,
# HTTP/2 frames and windows, watch batches, and pages.
SMALL_SIZES = [128, 256, KIB, 2 * KIB, 4 * KIB, 8 * KIB, 16 * KIB, 32 * KIB, 64 * KIB]
LARGE_SIZES = [256 * KIB, MIB, limits.MAX_VALUE_SIZE, limits.MAX_REQUEST_SIZE, 2 * MIB]

# Ranges to fill, as a number of keys and their total size. One of the two is at a limit.
SHAPES = [
    # Tree nodes, sorter fetches, lease cleanup, execution batches, pages, and sorter chunks.
    *((count, None) for count in (56, 64, 192, 256, 512, 1024, 4096, limits.MAX_TXN_SIZE)),
    # Response chunks, pages, replies, sorted and updated values, preloading, and compared values.
    *(
        (count, size)
        for count in (20, 600)
        for size in (16 * KIB, 256 * KIB, MIB, limits.MAX_REQUEST_SIZE, 2 * MIB, 4 * MIB, 8 * MIB)
    ),
]
# These take seconds, so one runs after every HUGE_INTERVAL calls.
# With many more keys, etcd's own request timeout expires on a busy machine.
HUGE_SHAPES = [(400, 34 * MIB), (66_000, None), (400, 49 * MIB)]
HUGE_INTERVAL = 20_000

LEASE_TTLS = [86_400, 7 * 86_400, limits.MAX_TTL, limits.MAX_TTL + 1, 9_000_000_000]
LEASE_IDS = [1, 2, 3, 127, 128, 1 << 32, (1 << 63) - 1]
MISSING_LEASE = 404
MAX_WATCHES = 6


class Workload:
    def __init__(self, comparison, random):
        self.systems = comparison
        self.call = comparison.call
        self.random = random
        self.leases = []
        self.watches = []
        self.shapes = []
        self.huge_count = 0
        self.next_id = 1_000_000
        # Entries from earlier responses, which make comparisons and filters likely to be exact.
        self.known = [pb.KeyValue(key=KEYS[0])]
        self.last_put = KEYS[0]
        # The number of keys under BULK. Most calls use those keys while there are any.
        self.bulk_count = 0

    def run(self, call_count):
        actions, weights = zip(
            (self.access_keys, 850),
            (self.use_lease, 80),
            (self.use_watch, 50),
            (self.compact, 6),
            (self.send_large_request, 6),
            (self.use_bulk_range, 4),
            (self.use_many_leases, 0.2),
            (self.hold_election, 3),
        )
        while self.systems.counts.total() < call_count:
            if self.systems.counts.total() >= (self.huge_count + 1) * HUGE_INTERVAL:
                self.use_bulk_range(HUGE_SHAPES[self.huge_count % len(HUGE_SHAPES)])
                self.huge_count += 1
                print(f"{self.systems.counts.total()} calls matched so far", flush=True)
            self.random.choices(actions, weights)[0]()
        for watch in self.watches:
            self.systems.cancel_watch(watch)
        self.call(pb.RangeRequest(key=b"\0", range_end=b"\0"), as_admin=True)
        if self.systems.servers.is_etcd_current:
            services.compare_maintenance(self.systems)

    # Fields

    def one_in(self, count):
        return self.random.randrange(count) == 0

    def pick(self, *choices):
        return self.random.choice(choices)

    def near(self, number):
        return number + self.pick(-1, 0, 1)

    def key(self):
        if self.bulk_count and not self.one_in(8):
            return BULK + b"%06d" % self.random.randrange(self.bulk_count)
        return self.random.choice(FOREIGN_KEYS if self.one_in(60) else KEYS)

    def keys(self):
        """Returns the `key` and `range_end` fields of a request."""
        if self.bulk_count and not self.one_in(5):
            return dict(key=self.key() if self.one_in(4) else BULK, range_end=BULK_END)
        if self.one_in(3):
            return dict(key=self.key())
        if self.one_in(3):
            return dict(key=PREFIX, range_end=PREFIX_END)
        if self.one_in(12):
            return dict(key=self.pick(b"\0", self.key()), range_end=b"\0")
        if self.one_in(10):
            # These ranges are empty or inverted.
            end, key = sorted(self.random.choices(KEYS, k=2))
        else:
            key, end = sorted([self.key(), self.key() + b"\0" * self.one_in(2)])
        return dict(key=key, range_end=end)

    def value(self):
        size = self.random.randrange(12)
        if self.one_in(20):
            # A limit applies either to the value or to the record or message around it.
            size = self.near(self.pick(*SMALL_SIZES)) - self.pick(0, self.random.randrange(90))
        return self.random.randbytes(size)

    def past_revision(self):
        """Returns a revision that can be read."""
        oldest, newest = max(self.systems.compacted, 1), self.systems.revision
        recent = max(oldest, newest - self.random.randrange(10))
        return self.pick(oldest, newest, recent, self.random.randint(oldest, newest))

    def bad_revision(self):
        compacted, newest = self.systems.compacted, self.systems.revision
        return self.pick(newest + 1, newest + 2, (1 << 63) - 1, max(compacted - 1, 1), 1)

    # KV requests

    def range(self, may_fail=True):
        request = pb.RangeRequest(
            **self.keys(),
            serializable=self.one_in(8),
            keys_only=self.one_in(5),
            count_only=self.one_in(10),
        )
        if self.one_in(2):
            sizes = [self.near(size) for size in (self.bulk_count, 512) if self.bulk_count]
            request.limit = self.pick(-1, 1, 2, 3, 10, 1 << 40, *sizes, *sizes)
        if self.one_in(3):
            request.sort_order = self.random.randrange(3)
            request.sort_target = self.random.randrange(len(api.SORT_FIELDS))
            # Ties can't be recognized without the values.
            request.keys_only &= api.SORT_FIELDS[request.sort_target] != "value"
        if self.one_in(4):
            is_bad = may_fail and self.one_in(4)
            request.revision = self.bad_revision() if is_bad else self.past_revision()
        for bound in "min_mod", "max_mod", "min_create", "max_create":
            if self.one_in(14):
                exact = getattr(self.random.choice(self.known), bound[4:] + "_revision")
                revision = self.pick(self.near(exact), self.past_revision(), self.near(1), -1)
                setattr(request, bound + "_revision", revision)
        return request

    def put(self, may_fail=True):
        request = pb.PutRequest(key=self.key(), value=self.value(), prev_kv=self.one_in(3))
        self.last_put = request.key
        if self.leases and self.one_in(5):
            request.lease = self.random.choice(self.leases)
        if may_fail and self.one_in(8):
            request.ignore_value, request.ignore_lease = self.pick((1, 0), (0, 1), (1, 1))
            if request.ignore_value and not self.one_in(10):
                request.value = b""
            if request.ignore_lease and not self.one_in(10):
                request.lease = 0
        elif may_fail and self.one_in(40):
            request.lease = MISSING_LEASE
        return request

    def delete(self, may_fail=True):
        keys = self.keys() if self.one_in(4) else dict(key=self.key())
        return pb.DeleteRangeRequest(**keys, prev_kv=self.one_in(2))

    def compare(self):
        # The key of the previous put shows whether a nested comparison sees an earlier step.
        entry = self.pick(*self.known, *[pb.KeyValue(key=self.last_put)] * 3)
        request = pb.Compare(
            **(self.keys() if self.one_in(3) else dict(key=entry.key)),
            result=self.random.randrange(4),
            target=self.random.randrange(len(api.COMPARE_FIELDS)),
        )
        field = api.COMPARE_FIELDS[request.target]
        exact = getattr(entry, field)
        if field == "value":
            request.value = self.pick(exact, exact, exact[:-1], exact + b"\0", b"")
        else:
            setattr(request, field, self.pick(exact, exact, exact - 1, 0, self.near(1), -1))
        return request

    def transaction(self, may_fail=True, depth=1):
        """Returns a transaction in which at most one operation per branch is likely to fail."""
        compare_count = self.pick(0, 1, 1, 1, 2, 3)
        request = pb.TxnRequest(compare=[self.compare() for _ in range(compare_count)])
        makers = [self.range, self.range, self.put, self.put, self.delete]
        if depth < 4:
            makers.append(lambda may_fail: self.transaction(may_fail, depth + 1))
        for branch in request.success, request.failure:
            count = self.random.randrange(max(2, 7 - 2 * depth))
            risky = self.random.randrange(count + 1) if may_fail else None
            branch.extend(operation(self.random.choice(makers)(i == risky)) for i in range(count))
        return request

    def access_keys(self):
        make = self.pick(*[self.range, self.put, self.transaction] * 3, self.delete)
        request = make()
        if self.one_in(100):
            request = make(may_fail=False)
            self.invalidate(request)
        elif make == self.range and self.one_in(50):
            request.revision = -1
        response = self.call(request)
        if isinstance(response, pb.RangeResponse) and response.kvs:
            entry = pb.KeyValue()
            entry.CopyFrom(self.random.choice(response.kvs))
            self.known = self.known[-7:] + [entry] if len(entry.value) < 64 * KIB else self.known
        if make == self.range and response and response.more and not request.sort_target:
            self.read_next_pages(request, response)

    def invalidate(self, request):
        """Gives a request an empty key or an empty operation."""
        part = self.random.choice([part for part, _ in api.walk(request)])
        if not isinstance(part, pb.TxnRequest):
            part.key = b""
        elif self.one_in(2):
            part.compare.add()
        else:
            part.failure.add()

    def read_next_pages(self, request, response):
        """Continues a list at its first revision while other keys change, as Kubernetes does."""
        request.revision = max(request.revision, 0) or response.header.revision
        for _ in range(3):
            if not response or not response.more or request.sort_order == api.DESCEND:
                return
            self.call(self.pick(self.put, self.delete)())
            request.key = response.kvs[-1].key + b"\0"
            response = self.call(request)

    def compact(self):
        # etcd reads a watch's events from its history, so a compaction could overtake them.
        revision = self.pick(self.past_revision(), self.past_revision(), self.systems.revision)
        if self.one_in(5):
            revision = self.pick(self.systems.compacted - 1, self.systems.revision + 1000)
        if revision < 1:
            return
        for watch in list(self.watches):
            self.systems.check_watch(watch)
            # Nothing shows when a watch that filters out every event has caught up.
            if len(set(watch.request.filters)) == 2:
                self.watches.remove(watch)
                self.systems.cancel_watch(watch)
        if self.call(pb.CompactRequest(revision=revision, physical=True), as_admin=True):
            self.systems.compacted = revision

    # Limits

    def send_large_request(self):
        key, kind = self.key(), self.random.randrange(6)
        if kind == 0:
            key = KEYS[0].ljust(self.near(limits.MAX_KEY_SIZE), b"k")
            lease = self.pick(0, *self.leases)
            self.call(pb.PutRequest(key=key, value=self.value(), lease=lease))
            self.call(pb.RangeRequest(key=PREFIX, range_end=key))
            self.call(
                pb.TxnRequest(
                    compare=[pb.Compare(key=key, target=3, result=api.NOT_EQUAL, value=b"other")],
                    success=[operation(pb.RangeRequest(key=key))],
                )
            )
        elif kind in (1, 2):
            size = self.near(self.random.choice(LARGE_SIZES)) - self.pick(0, 0, 64)
            self.call(pb.PutRequest(key=key, value=self.random.randbytes(size), prev_kv=True))
            self.call(self.range())
            self.call(self.transaction())
            self.call(pb.DeleteRangeRequest(key=key, prev_kv=True))
        elif kind == 3:
            size = (limits.MAX_REQUEST_SIZE + self.pick(-400, 1)) // 2
            puts = [pb.PutRequest(key=key, value=self.random.randbytes(size)) for key in KEYS[:2]]
            self.call(pb.TxnRequest(success=map(operation, puts)))
            deletes = [pb.DeleteRangeRequest(key=put.key, prev_kv=True) for put in puts]
            self.call(pb.TxnRequest(success=map(operation, deletes)))
        elif kind == 4:
            request = self.put()
            for _ in range(self.near(limits.MAX_TXN_DEPTH)):
                request = pb.TxnRequest(success=[operation(request)])
            self.call(request)
        else:
            count = self.near(self.pick(128, 256, 512, limits.MAX_TXN_SIZE))
            read = operation(pb.RangeRequest(key=key, keys_only=True))
            self.call(
                self.pick(
                    pb.TxnRequest(compare=[pb.Compare(key=key)] * count),
                    pb.TxnRequest(success=[read] * count),
                )
            )

    def use_bulk_range(self, shape=None):
        """Fills a range to about one of the limits, uses it, and deletes it."""
        if not shape and not self.shapes:
            self.shapes = self.random.sample(SHAPES, len(SHAPES))
        count, total_size = shape or self.shapes.pop()
        size = max(0, total_size // count + self.pick(-60, -12, 1)) if total_size else 4
        count = count if total_size else self.near(count)
        lease = self.pick(0, 0, self.random.choice(self.leases or [0]))
        # etcd 3.4 copies its write buffer to look up each event's previous value, which takes
        # minutes for the largest range.
        allows_previous = count < 50_000 or not self.systems.servers.etcd_version.startswith("3.4.")
        for watch in list(self.watches):
            if watch.request.prev_kv and not allows_previous:
                self.watches.remove(watch)
                self.systems.cancel_watch(watch)
        self.start_watch(dict(key=BULK, range_end=BULK_END), allows_previous)
        batch_size = min(limits.MAX_TXN_SIZE, max(1, MIB // (size + 50)))
        keys = [BULK + b"%06d" % index for index in self.random.sample(range(count), count)]
        for start in range(0, count, batch_size):
            self.call(
                pb.TxnRequest(
                    success=(
                        operation(
                            pb.PutRequest(key=key, value=self.random.randbytes(size), lease=lease)
                        )
                        for key in keys[start : start + batch_size]
                    )
                )
            )
        self.bulk_count = count
        self.read_bulk_range(keys, lease)
        for _ in range(2 if shape else 12):
            self.access_keys()
        self.bulk_count = 0
        delete = pb.DeleteRangeRequest(key=BULK, range_end=BULK_END, prev_kv=not self.one_in(3))
        if lease and self.one_in(2):
            self.revoke(lease)
        elif shape or self.one_in(2):
            read = pb.RangeRequest(key=BULK, range_end=BULK_END)
            steps = pb.PutRequest(key=KEYS[0]), read, delete, read
            self.call(pb.TxnRequest(success=map(operation, steps)))
        self.call(delete)
        if shape:
            self.compact()

    def read_bulk_range(self, keys, lease):
        bounds = dict(key=BULK, range_end=BULK_END)
        self.call(pb.RangeRequest(**bounds))
        self.call(pb.RangeRequest(**bounds, sort_order=api.DESCEND, sort_target=self.pick(3, 4)))
        self.call(pb.TxnRequest(compare=[pb.Compare(**bounds, target=3, result=api.GREATER)]))
        if len(keys) <= 600:
            fields = dict(ignore_value=True, lease=lease, prev_kv=True)
            puts = (pb.PutRequest(key=key, **fields) for key in keys)
            self.call(pb.TxnRequest(success=map(operation, puts)))
        if lease:
            self.call(pb.LeaseTimeToLiveRequest(id=lease, keys=True))

    # Leases

    def use_lease(self):
        """Makes a lease call. Leases with keys last at least a day, so that none expires."""
        lease, kind = self.random.choice(LEASE_IDS), self.random.randrange(10)
        if kind < 3:
            if self.call(pb.LeaseGrantRequest(id=lease, ttl=self.random.choice(LEASE_TTLS))):
                self.leases.append(lease)
        elif kind == 3:
            self.revoke(self.pick(lease, lease, lease, 0))
        elif kind < 6:
            self.call(pb.LeaseKeepAliveRequest(id=lease))
        elif kind < 8:
            self.call(pb.LeaseTimeToLiveRequest(id=lease, keys=self.one_in(2)))
        elif kind == 8:
            self.call(pb.LeaseLeasesRequest(), as_admin=True)
        else:
            self.next_id += 1
            ttl = self.pick(-1, 0, 1, 2, 3, 9_000_000_001, *LEASE_TTLS)
            lease = self.pick(0, self.next_id, -self.next_id)
            self.systems.probe_lease(pb.LeaseGrantRequest(id=lease, ttl=ttl))

    def revoke(self, lease):
        if self.call(pb.LeaseRevokeRequest(id=lease)):
            self.leases.remove(lease)

    def use_many_leases(self):
        """Lists about one page of leases."""
        ids = range(1000, 1000 + self.near(250) - len(self.leases))
        for lease in ids:
            self.call(pb.LeaseGrantRequest(id=lease, ttl=LEASE_TTLS[0]))
        self.call(pb.LeaseLeasesRequest(), as_admin=True)
        for lease in ids:
            self.call(pb.LeaseRevokeRequest(id=lease))

    def hold_election(self):
        self.next_id += 1
        lease = self.pick(self.next_id, -self.next_id)
        self.call(pb.LeaseGrantRequest(id=lease, ttl=LEASE_TTLS[0]))
        services.compare_lock(self.systems, lease)
        services.compare_election(self.systems, lease, [self.value() for _ in range(3)])
        self.call(pb.LeaseRevokeRequest(id=lease))

    # Watches

    def use_watch(self):
        if self.watches and self.one_in(3):
            self.systems.check_watch(self.random.choice(self.watches))
        else:
            self.start_watch(self.keys())

    def start_watch(self, keys, allows_previous=True):
        if len(self.watches) == MAX_WATCHES:
            self.systems.cancel_watch(self.watches.pop(self.random.randrange(MAX_WATCHES)))
        request = pb.WatchCreateRequest(
            **keys, prev_kv=self.one_in(2) and allows_previous, fragment=self.one_in(2)
        )
        if self.one_in(4):
            request.filters[:] = self.pick([api.PUT], [api.DELETE], [api.PUT, api.DELETE])
        if self.one_in(2):
            near_compaction = self.near(max(self.systems.compacted, 2))
            request.start_revision = self.pick(
                self.past_revision(),
                self.past_revision(),
                near_compaction,
                self.systems.revision + self.random.randrange(4),
            )
        elif self.one_in(20) and self.systems.servers.is_etcd_current:
            request.start_revision = -1
        if self.one_in(5):
            self.next_id += 1
            request.watch_id = self.next_id
        watch = self.systems.create_watch(request)
        if watch:
            self.watches.append(watch)
            if watch.id and self.one_in(10):
                self.systems.repeat_watch_id(watch)


def operation(request):
    """Wraps a request in a RequestOp."""
    field = api.method_of(request).removesuffix("Range").lower() or "range"
    return pb.RequestOp(**{field: request})

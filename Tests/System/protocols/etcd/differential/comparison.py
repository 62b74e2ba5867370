"""Sends calls to both systems and raises Mismatch if they respond differently."""

import collections
import difflib
import itertools
import queue
from concurrent.futures import ThreadPoolExecutor

from support import etcd_client as api
from support.etcd_client import Error, pb

from . import differences
from .gateway import GatewayClient

# The largest message that gRPC clients accept by default.
MAX_FRAGMENT_SIZE = 4 << 20
GATEWAY_SHARE = 0.2
# The gateway's limit on a request's size applies to its JSON, so larger ones use gRPC.
MAX_GATEWAY_REQUEST_SIZE = 1 << 20


def describe(value, indent=""):
    """Returns the lines of a message, a list of messages, or an error, with long values cut."""
    if isinstance(value, list):
        return [line for element in value for line in describe(element, indent)]
    if not hasattr(value, "ListFields"):
        return [f"{indent}{value}"]
    lines = []
    for field, content in value.ListFields():
        for element in content if field.is_repeated else [content]:
            if field.message_type:
                lines += [f"{indent}{field.name}:"] + describe(element, indent + "  ")
            elif isinstance(element, bytes) and len(element) > 40:
                lines.append(f"{indent}{field.name}: {element[:24]}... ({len(element)} bytes)")
            else:
                lines.append(f"{indent}{field.name}: {element}")
    return lines


class Mismatch(Exception):
    def __init__(self, request, node, actual, expected):
        actual, expected = describe(actual), describe(expected)
        # Diff only the lines around the first difference, because responses can be very long.
        pairs = enumerate(itertools.zip_longest(actual, expected))
        start = max(0, next((index for index, (a, b) in pairs if a != b), 0) - 10)
        diff = difflib.unified_diff(
            expected[start:][:40], actual[start:][:40], "etcd", "Roost", lineterm="", n=10
        )
        heading = f"{api.method_of(request)} on node {node + 1}:"
        super().__init__("\n".join([heading, *describe(request, "  ")[:120], *diff]))


def read_range_stream(client, request):
    """Returns the merged messages of a RangeStream call, or an Error if one of them is misplaced.

    Only the number of entries per message is up to the server.
    """
    messages = list(client.stream("RangeStream", request, pb.RangeStreamResponse))
    if isinstance(messages[-1], Error):
        return messages[-1]
    merged = pb.RangeResponse()
    for number, message in enumerate(messages, 1):
        fields = [field.name for field, _ in message.range_response.ListFields()]
        if number < len(messages) and fields != ["kvs"] or number > 1 and "kvs" not in fields:
            return Error("INVALID", f"message {number} of {len(messages)} has {fields}")
        merged.MergeFrom(message.range_response)
    return merged


class WatchReader:
    """Sorts the responses on one stream into events per watch and other responses."""

    def __init__(self, client):
        self.stream = client.open_watch_stream()
        self.events = collections.defaultdict(list)
        self.notices = collections.deque()
        self.last_responses = {}
        # The watches that asked for fragments.
        self.fragmented = set()
        # The revision in the header of each response with events.
        self.header_revisions = []

    def read(self):
        try:
            response = self.stream.responses.get(timeout=api.TIMEOUT)
        except queue.Empty:
            response = Error("DEADLINE_EXCEEDED", f"no watch response within {api.TIMEOUT} s")
        if isinstance(response, Error) or response.created or response.canceled:
            return self.notices.append(response)
        if not response.events:
            revision, was_fragment = self.last_responses.get(response.watch_id, (0, False))
            if not was_fragment or response.fragment:
                return self.notices.append(response)
            # Roost ends a revision with an empty fragment if its last changes don't match.
            self.last_responses[response.watch_id] = revision, False
            return
        self.events[response.watch_id] += response.events
        first, last = (response.events[index].kv.mod_revision for index in (0, -1))
        self.header_revisions.append(response.header.revision)
        previous, was_fragment = self.last_responses.get(response.watch_id, (0, False))
        self.last_responses[response.watch_id] = last, response.fragment
        if first == previous and not was_fragment:
            self.notices.append(Error("INVALID", f"revision {first} is split without fragments"))
        elif response.header.revision < last:
            self.notices.append(Error("INVALID", f"header is older than revision {last}"))
        elif response.watch_id not in self.fragmented:
            if response.fragment:
                self.notices.append(Error("INVALID", "fragments weren't requested"))
        elif response.ByteSize() > MAX_FRAGMENT_SIZE:
            self.notices.append(Error("INVALID", f"fragment has {response.ByteSize()} bytes"))

    def next_notice(self):
        while not self.notices:
            self.read()
        return self.notices.popleft()

    def take_events(self, watch_id, revision):
        """Returns a watch's events once they reach `revision`, or the notice that came instead."""
        while not self.notices:
            last, is_fragment = self.last_responses.get(watch_id, (0, False))
            if last >= revision and not is_fragment:
                return self.events.pop(watch_id, [])
            self.read()
        return self.notices.popleft()


Watch = collections.namedtuple("Watch", "request node id readers compacted")


class Comparison:
    """The two systems, along with what the workload needs to know about their common state."""

    def __init__(self, servers, random):
        self.servers = servers
        self.random = random
        self.counts = collections.Counter()
        self.error_count = self.event_count = self.gateway_count = 0
        self.revision = 1
        self.compacted = 0
        self.readers = [self.open_streams(node) for node in range(len(servers.roost))]

    def open_streams(self, node):
        return WatchReader(self.servers.roost[node]), WatchReader(self.servers.etcd)

    def choose_node(self, request):
        """Counts a call, and returns a random node, which may be a follower."""
        self.counts[api.method_of(request)] += 1
        return self.random.randrange(len(self.servers.roost))

    def uses_gateway(self, request):
        """Decides whether a request goes through the JSON gateway of both systems."""
        result = (
            self.random.random() < GATEWAY_SHARE and request.ByteSize() < MAX_GATEWAY_REQUEST_SIZE
        )
        self.gateway_count += result
        return result

    def synchronize(self, node):
        """Waits until a node has applied all earlier calls, so that its local state is known."""
        self.servers.roost_admin[node].call(pb.RangeRequest(key=b"barrier"))

    def read(self, request, **fields):
        query = pb.RangeRequest(key=request.key, range_end=request.range_end, **fields)
        response = self.servers.etcd_admin.call(query)
        return pb.RangeResponse() if isinstance(response, Error) else response

    def clients(self, node, as_admin=False):
        if as_admin:
            return self.servers.roost_admin[node], self.servers.etcd_admin
        return self.servers.roost[node], self.servers.etcd

    def call(self, request, as_admin=False):
        """Compares the responses to a request, and returns the response or None after an error."""
        node = self.choose_node(request)
        roost, etcd = self.clients(node, as_admin)
        if self.uses_gateway(request):
            roost, etcd = GatewayClient(roost), GatewayClient(etcd)
        if any(part.serializable for part in api.parts(request, pb.RangeRequest)):
            self.synchronize(node)
        actual = roost.call(request)
        if differences.is_documented_rejection(request, actual, self.read):
            return None
        expected = etcd.call(differences.for_etcd(request))
        self.expect_equal(request, node, actual, expected)
        if isinstance(request, pb.RangeRequest):
            self.stream_range(request, node, as_admin)
        if isinstance(expected, Error):
            self.error_count += 1
            return None
        self.revision = max(self.revision, expected.header.revision)
        return expected

    def stream_range(self, request, node, as_admin):
        """Compares Roost's RangeStream with etcd's, or with its Range if etcd is too old."""
        roost, etcd = self.clients(node, as_admin)
        if self.servers.is_etcd_current:
            expected = read_range_stream(etcd, differences.for_etcd(request, is_stream=True))
        elif any(
            field.name.startswith(("sort", "min", "max")) for field, _ in request.ListFields()
        ):
            return
        else:
            expected = etcd.call(request)
        self.counts["RangeStream"] += 1
        self.expect_equal(request, node, read_range_stream(roost, request), expected)

    def expect_equal(self, request, node, actual, expected):
        if differences.is_same_lock_error(request, actual, expected):
            return
        differences.reconcile(request, actual, expected)
        if type(actual) is not type(expected) or actual != expected:
            raise Mismatch(request, node, actual, expected)

    def probe_lease(self, request):
        """Compares a grant whose lease may expire at any time or has a generated ID."""
        node = self.choose_node(request)
        requests = request, differences.for_etcd(request)
        responses = [client.call(grant) for client, grant in zip(self.clients(node), requests)]
        for client, response in zip(self.clients(node), responses):
            if not isinstance(response, Error):
                client.call(pb.LeaseRevokeRequest(id=response.id))
                response.id = response.id if request.id else int(response.id > 0)
        self.expect_equal(request, node, *responses)

    # Watches

    def create_watch(self, request):
        """Compares the responses to a new watch, and returns it unless it was canceled."""
        node = self.choose_node(request)
        readers = self.readers[node]
        if (
            self.servers.uses_auth
            and request.range_end == b"\0"
            and (not self.servers.is_etcd_current)
        ):
            # etcd may accept this watch beyond the user's prefix, so only Roost gets it.
            readers[0].stream.send(pb.WatchRequest(create=request))
            response = readers[0].next_notice()
            if "permission denied" not in getattr(response, "cancel_reason", ""):
                raise Mismatch(request, node, response, "permission denied")
            return differences.tolerate("permission-checks")
        if self.uses_gateway(request):
            readers = tuple(WatchReader(GatewayClient(client)) for client in self.clients(node))
        response = self.exchange(request, node, readers, pb.WatchRequest(create=request))
        if response.canceled:
            self.close_gateway_streams(readers)
            return None
        if request.fragment:
            readers[0].fragmented.add(response.watch_id)
        if not 0 < request.start_revision < self.compacted:
            return Watch(request, node, response.watch_id, readers, self.compacted)
        actual, expected = (reader.next_notice() for reader in readers)
        self.expect_equal(request, node, actual, expected)
        self.close_gateway_streams(readers)
        return None

    def compare_batching(self, key, count=20):
        """Compares the responses that report concurrent puts, which may commit together.

        A live watch gets one response per revision, and a later watch of them gets one for all.
        """
        node = self.choose_node(pb.WatchCreateRequest(key=key))
        for transport in (lambda client: client), GatewayClient:
            for is_live in True, False:
                start = 0 if is_live else self.revision - count + 1
                request = pb.WatchCreateRequest(key=key, start_revision=start)
                readers = [WatchReader(transport(client)) for client in self.clients(node)]
                created = self.exchange(request, node, readers, pb.WatchRequest(create=request))
                if is_live:
                    self.revision = created.header.revision + count
                    with ThreadPoolExecutor(count) as pool:
                        for client in self.clients(node):
                            list(pool.map(client.call, [pb.PutRequest(key=key)] * count))
                for reader in readers:
                    reader.take_events(created.watch_id, self.revision)
                    reader.stream.close()
                actual, expected = (reader.header_revisions for reader in readers)
                if actual != expected:
                    raise Mismatch(request, node, actual, expected)

    def close_gateway_streams(self, readers):
        """Closes a watch's streams if they are its own, and returns whether they were."""
        if readers in self.readers:
            return False
        for reader in readers:
            reader.stream.close()
        return True

    def repeat_watch_id(self, watch):
        """Compares the responses to a new watch whose ID is in use on its gRPC stream."""
        if watch.readers not in self.readers:
            return
        request = pb.WatchCreateRequest(key=watch.request.key, watch_id=watch.id)
        self.counts[api.method_of(request)] += 1
        self.exchange(request, watch.node, watch.readers, pb.WatchRequest(create=request))

    def exchange(self, request, node, readers, message):
        self.synchronize(node)
        for reader, version in zip(readers, (message, differences.for_etcd(message))):
            reader.stream.send(version)
        actual, expected = (reader.next_notice() for reader in readers)
        self.expect_equal(request, node, actual, expected)
        if isinstance(expected, Error):
            raise Mismatch(request, node, actual, "a watch response")
        return expected

    def check_watch(self, watch):
        """Compares all of a watch's events so far.

        Changing a watched key produces a known last event, so no timeout has to mark the end.
        """
        request = watch.request
        key = request.key or b"\0"
        last = 0
        while len(set(request.filters)) < 2 and last < max(request.start_revision, 1):
            last = self.call(pb.PutRequest(key=key, value=b"last")).header.revision
            if api.PUT in request.filters:
                last = self.call(pb.DeleteRangeRequest(key=key)).header.revision
        actual, expected = (reader.take_events(watch.id, last) for reader in watch.readers)
        if isinstance(actual, list) and isinstance(expected, list):
            self.event_count += len(expected)
            if actual != expected and request.start_revision == watch.compacted:
                differences.tolerate("compacted-watch")
                actual = self.without_compacted(actual, watch.compacted)
                expected = self.without_compacted(expected, watch.compacted)
            if actual == expected:
                return
        raise Mismatch(request, watch.node, actual, expected)

    @staticmethod
    def without_compacted(events, revision):
        """Removes the deletions and previous values that etcd discards at a compaction revision."""
        return [
            event if event.kv.mod_revision > revision else pb.Event(kv=event.kv)
            for event in events
            if event.kv.mod_revision > revision or event.type == api.PUT
        ]

    def cancel_watch(self, watch):
        self.check_watch(watch)
        if self.close_gateway_streams(watch.readers):
            return
        request = pb.WatchCancelRequest(watch_id=watch.id)
        self.counts[api.method_of(request)] += 1
        self.exchange(request, watch.node, watch.readers, pb.WatchRequest(cancel=request))

    def close(self):
        for readers in self.readers:
            for reader in readers:
                reader.stream.close()

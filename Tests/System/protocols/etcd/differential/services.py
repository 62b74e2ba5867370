"""Compares the lock, election, cluster, maintenance, authentication, and health services."""

import hashlib

from support import etcd_client as api
from support.etcd_client import Error, pb

from . import differences
from .comparison import Mismatch, WatchReader
from .servers import PREFIX

NAME = PREFIX + b"lock"
# Fields that describe one server, so only their presence is compared.
LOCAL_FIELDS = {
    "cluster_id",
    "member_id",
    "raft_term",
    "id",
    "name",
    "peerURLs",
    "clientURLs",
    "version",
    "dbSize",
    "dbSizeInUse",
    "dbSizeQuota",
    "leader",
    "raftIndex",
    "raftTerm",
    "raftAppliedIndex",
    "hash",
}
# Fields that only one of the systems sets.
OPTIONAL_FIELDS = {
    "HashKVResponse.compact_revision",
    "AuthStatusResponse.authRevision",
    "DefragmentResponse.header",
    "MoveLeaderResponse.header",
}


def compare_lock(systems, lease):
    systems.call(pb.LockRequest(name=NAME, lease=2 * lease))
    for _ in range(2):
        key = systems.call(pb.LockRequest(name=NAME, lease=lease)).key
    for unlocked in key, key, b"":
        systems.call(pb.UnlockRequest(key=unlocked))


def compare_election(systems, lease, values):
    query = pb.LeaderRequest(name=NAME)
    systems.call(query)
    node = systems.choose_node(query)
    clients = systems.clients(node)
    observers = [client.stream("Observe", query, pb.LeaderResponse) for client in clients]

    def observe():
        systems.call(query)
        systems.expect_equal(query, node, *map(next, observers))

    for value in dict.fromkeys(values[1:]):
        for _ in range(2):
            leader = systems.call(pb.CampaignRequest(name=NAME, lease=lease, value=value)).leader
        observe()
    systems.call(pb.ProclaimRequest(leader=leader, value=values[0]))
    observe()
    for observer in observers:
        observer.close()
    stale = pb.LeaderKey(name=NAME, key=leader.key, rev=leader.rev - 1, lease=lease)
    for key in None, stale, leader, leader:
        systems.call(pb.ResignRequest(leader=key))
        systems.call(pb.ProclaimRequest(leader=key))


def outline(message):
    """Returns the distinct lines that describe a response, without what depends on the server."""
    if isinstance(message, Error):
        return [str(message)]
    lines = set()
    for field, content in message.ListFields():
        for value in content if field.is_repeated else [content]:
            if field.full_name in OPTIONAL_FIELDS:
                differences.tolerate("maintenance-fields")
            elif field.message_type:
                lines |= {field.name, *(f"{field.name}.{line}" for line in outline(value))}
            else:
                # Go's protobuf library varies the spaces in an alarm's description.
                words = [] if field.name in LOCAL_FIELDS else str(value).split()
                lines.add(" ".join([field.name, *words]))
    return sorted(lines)


def outline_snapshot(client, request):
    *parts, last = client.stream("Snapshot", request, pb.SnapshotResponse)
    if isinstance(last, Error):
        return outline(last)
    data = b"".join(part.blob for part in parts)
    remaining = [len(data), *(part.remaining_bytes for part in parts)]
    return [
        ("versions", {part.version for part in [*parts, last]}),
        ("ends with hash", last.blob == hashlib.sha256(data).digest(), last.remaining_bytes),
        (
            "counts down",
            all(
                before - len(part.blob) == part.remaining_bytes
                for before, part in zip(remaining, parts)
            ),
        ),
    ]


def outline_health(client, request):
    return outline(next(client.stream("Watch", request, pb.CheckResponse)))


def outline_progress(client, request):
    reader = WatchReader(client)
    lines = []
    for message in pb.WatchRequest(create=pb.WatchCreateRequest(key=NAME)), request:
        reader.stream.send(message)
        lines += outline(reader.next_notice())
    reader.stream.close()
    return lines


def outline_transfer_to_leader(client, request):
    request.targetID = client.call(pb.StatusRequest()).leader
    return outline(client.call(request))


def compare_maintenance(systems):
    """Makes each remaining call on the leader, and expects the fields of etcd 3.7."""
    # Roost's hash of an empty store is 0, which protobuf omits.
    systems.call(pb.PutRequest(key=NAME))
    statuses = [client.call(pb.StatusRequest()) for client in systems.servers.roost_admin]
    node = [status.header.member_id for status in statuses].index(statuses[0].leader)

    def compare(request, call=lambda client, request: outline(client.call(request))):
        systems.counts[api.method_of(request)] += 1
        actual, expected = (call(client, request) for client in systems.clients(node, True))
        if actual != expected:
            raise Mismatch(request, node, actual, expected)

    for request in (
        pb.MemberListRequest(),
        pb.MemberListRequest(linearizable=True),
        pb.HashRequest(),
        pb.DefragmentRequest(),
        pb.AuthStatusRequest(),
        pb.MoveLeaderRequest(targetID=404),
        pb.MoveLeaderRequest(),
        pb.AuthenticateRequest(name="root", password="wrong"),
    ):
        compare(request)
    compare(pb.MoveLeaderRequest(), outline_transfer_to_leader)
    compare(pb.SnapshotRequest(), outline_snapshot)
    compare(pb.WatchRequest(progress=pb.WatchProgressRequest()), outline_progress)
    for revision in 0, max(systems.compacted - 1, 0), systems.revision, systems.revision + 1:
        compare(pb.HashKVRequest(revision=revision))
    for service in "", "etcdserverpb.KV":
        compare(pb.CheckRequest(service=service))
        compare(pb.CheckRequest(service=service), outline_health)
    # Activate NOSPACE twice, and deactivate it twice.
    for action in 1, 1, 2, 2:
        compare(pb.AlarmRequest(action=action, memberID=7, alarm=1))
        compare(pb.StatusRequest())
        for alarm in range(3):
            compare(pb.AlarmRequest(alarm=alarm))

"""etcd's protobuf messages and a gRPC client for them, without generated code."""

import collections
import queue
import threading

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

# How long to wait before reporting a hang, in seconds. No comparison depends on it.
TIMEOUT = 300

# Each message is a name followed by `number:name:type` fields. `*` marks a repeated type, and the
# default type is int64, which also represents enums.
SCHEMA = """
Header 1:cluster_id 2:member_id 3:revision 4:raft_term
KeyValue 1:key:bytes 2:create_revision 3:mod_revision 4:version 5:value:bytes 6:lease
RangeRequest 1:key:bytes 2:range_end:bytes 3:limit 4:revision 5:sort_order 6:sort_target
  7:serializable:bool 8:keys_only:bool 9:count_only:bool 10:min_mod_revision 11:max_mod_revision
  12:min_create_revision 13:max_create_revision
RangeResponse 1:header:Header 2:kvs:*KeyValue 3:more:bool 4:count
RangeStreamResponse 1:range_response:RangeResponse
PutRequest 1:key:bytes 2:value:bytes 3:lease 4:prev_kv:bool 5:ignore_value:bool 6:ignore_lease:bool
PutResponse 1:header:Header 2:prev_kv:KeyValue
DeleteRangeRequest 1:key:bytes 2:range_end:bytes 3:prev_kv:bool
DeleteRangeResponse 1:header:Header 2:deleted 3:prev_kvs:*KeyValue
Compare 1:result 2:target 3:key:bytes 4:version 5:create_revision 6:mod_revision 7:value:bytes
  8:lease 64:range_end:bytes
RequestOp 1:range:RangeRequest 2:put:PutRequest 3:delete:DeleteRangeRequest 4:txn:TxnRequest
ResponseOp 1:range:RangeResponse 2:put:PutResponse 3:delete:DeleteRangeResponse 4:txn:TxnResponse
TxnRequest 1:compare:*Compare 2:success:*RequestOp 3:failure:*RequestOp
TxnResponse 1:header:Header 2:succeeded:bool 3:responses:*ResponseOp
CompactRequest 1:revision 2:physical:bool
CompactResponse 1:header:Header
LeaseGrantRequest 1:ttl 2:id
LeaseGrantResponse 1:header:Header 2:id 3:ttl 4:error:string
LeaseRevokeRequest 1:id
LeaseRevokeResponse 1:header:Header
LeaseKeepAliveRequest 1:id
LeaseKeepAliveResponse 1:header:Header 2:id 3:ttl
LeaseTimeToLiveRequest 1:id 2:keys:bool
LeaseTimeToLiveResponse 1:header:Header 2:id 3:ttl 4:granted_ttl 5:keys:*bytes
LeaseLeasesRequest
LeaseStatus 1:id
LeaseLeasesResponse 1:header:Header 2:leases:*LeaseStatus
WatchCreateRequest 1:key:bytes 2:range_end:bytes 3:start_revision 4:progress_notify:bool
  5:filters:*int64 6:prev_kv:bool 7:watch_id 8:fragment:bool
WatchCancelRequest 1:watch_id
WatchProgressRequest
WatchRequest 1:create:WatchCreateRequest 2:cancel:WatchCancelRequest 3:progress:WatchProgressRequest
Event 1:type 2:kv:KeyValue 3:prev_kv:KeyValue
WatchResponse 1:header:Header 2:watch_id 3:created:bool 4:canceled:bool 5:compact_revision
  6:cancel_reason:string 7:fragment:bool 11:events:*Event
AuthenticateRequest 1:name:string 2:password:string
AuthenticateResponse 1:header:Header 2:token:string
AuthStatusRequest
AuthStatusResponse 1:header:Header 2:enabled:bool 3:authRevision
LockRequest 1:name:bytes 2:lease
LockResponse 1:header:Header 2:key:bytes
UnlockRequest 1:key:bytes
UnlockResponse 1:header:Header
LeaderKey 1:name:bytes 2:key:bytes 3:rev 4:lease
CampaignRequest 1:name:bytes 2:lease 3:value:bytes
CampaignResponse 1:header:Header 2:leader:LeaderKey
ProclaimRequest 1:leader:LeaderKey 2:value:bytes
ProclaimResponse 1:header:Header
ResignRequest 1:leader:LeaderKey
ResignResponse 1:header:Header
LeaderRequest 1:name:bytes
LeaderResponse 1:header:Header 2:kv:KeyValue
Member 1:id 2:name:string 3:peerURLs:*string 4:clientURLs:*string 5:isLearner:bool
MemberListRequest 1:linearizable:bool
MemberListResponse 1:header:Header 2:members:*Member
AlarmRequest 1:action 2:memberID 3:alarm
AlarmMember 1:memberID 2:alarm
AlarmResponse 1:header:Header 2:alarms:*AlarmMember
DowngradeInfo 1:enabled:bool 2:targetVersion:string
StatusRequest
StatusResponse 1:header:Header 2:version:string 3:dbSize 4:leader 5:raftIndex 6:raftTerm
  7:raftAppliedIndex 8:errors:*string 9:dbSizeInUse 10:isLearner:bool 11:storageVersion:string
  12:dbSizeQuota 13:downgradeInfo:DowngradeInfo
DefragmentRequest
DefragmentResponse 1:header:Header
HashRequest
HashResponse 1:header:Header 2:hash
HashKVRequest 1:revision
HashKVResponse 1:header:Header 2:hash 3:compact_revision 4:hash_revision
MoveLeaderRequest 1:targetID
MoveLeaderResponse 1:header:Header
SnapshotRequest
SnapshotResponse 1:header:Header 2:remaining_bytes 3:blob:bytes 4:version:string
CheckRequest 1:service:string
CheckResponse 1:status
"""

SERVICES = {
    method: service
    for service, methods in {
        "etcdserverpb.KV": "Range RangeStream Put DeleteRange Txn Compact",
        "etcdserverpb.Lease": "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases",
        "etcdserverpb.Auth": "Authenticate AuthStatus",
        "etcdserverpb.Cluster": "MemberList",
        "etcdserverpb.Maintenance": "Alarm Status Defragment Hash HashKV MoveLeader Snapshot",
        "v3lockpb.Lock": "Lock Unlock",
        "v3electionpb.Election": "Campaign Proclaim Resign Leader Observe",
        "grpc.health.v1.Health": "Check Watch",
    }.items()
    for method in methods.split()
}

# Sort orders and targets.
NONE, ASCEND, DESCEND = range(3)
SORT_FIELDS = ["key", "version", "create_revision", "mod_revision", "value"]
# Comparison results and targets.
EQUAL, GREATER, LESS, NOT_EQUAL = range(4)
COMPARE_FIELDS = ["version", "create_revision", "mod_revision", "value", "lease"]
# Event types, which are also the numbers of the filters that exclude them.
PUT, DELETE = range(2)


def build_messages():
    """Returns a namespace with a class for each message in the schema."""
    field_type = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="etcd.proto", syntax="proto3")
    for word in SCHEMA.split():
        if ":" not in word:
            message = file.message_type.add(name=word)
            continue
        number, name, kind = (word + ":int64").split(":")[:3]
        field = message.field.add(name=name, number=int(number))
        field.label = field_type.LABEL_REPEATED if kind[0] == "*" else field_type.LABEL_OPTIONAL
        kind = kind.lstrip("*")
        if kind[0].isupper():
            field.type, field.type_name = field_type.TYPE_MESSAGE, "." + kind
        else:
            field.type = getattr(field_type, "TYPE_" + kind.upper())
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    # Protobuf 4.22 replaced the factory with a function.
    make_class = getattr(message_factory, "GetMessageClass", None)
    make_class = make_class or message_factory.MessageFactory(pool).GetPrototype
    names = [message.name for message in file.message_type]
    classes = [make_class(pool.FindMessageTypeByName(name)) for name in names]
    return collections.namedtuple("Messages", names)(*classes)


pb = build_messages()

# The status of a failed call.
Error = collections.namedtuple("Error", "code message")


def method_of(request):
    return request.DESCRIPTOR.name.removesuffix("Request")


def operation_of(op):
    """Returns the message in a RequestOp or ResponseOp, or None if it is empty."""
    return next((message for _, message in op.ListFields()), None)


def walk(request, depth=1):
    """Yields a request and all requests nested in it, each with its depth."""
    yield request, depth
    if isinstance(request, pb.TxnRequest):
        for op in [*request.success, *request.failure]:
            if operation_of(op) is not None:
                yield from walk(operation_of(op), depth + 1)


def parts(request, kind):
    """Returns the requests of one type in a request, including the request itself."""
    return [part for part, _ in walk(request) if isinstance(part, kind)]


class Client:
    """A connection to one server, as one user. `ca` is the path of the CA certificate for TLS."""

    def __init__(self, port, user=None, password=None, ca=None):
        target = f"127.0.0.1:{port}"
        options = [
            ("grpc.max_receive_message_length", -1),
            ("grpc.enable_http_proxy", 0),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.enable_retries", 0),
        ]
        if ca:
            credentials = grpc.ssl_channel_credentials(ca.read_bytes())
            self.channel = grpc.secure_channel(target, credentials, options)
        else:
            self.channel = grpc.insecure_channel(target, options)
        self.port, self.ca, self.metadata = port, ca, []
        if user:
            response = self.call(pb.AuthenticateRequest(name=user, password=password))
            if isinstance(response, Error):
                raise RuntimeError(f"failed to log in as {user} on port {port}: {response}")
            self.metadata = [("token", response.token)]

    def call(self, request):
        """Returns the response to a request, or an Error."""
        method = method_of(request)
        path = f"/{SERVICES[method]}/{method}"
        data = request.SerializeToString()
        options = dict(metadata=self.metadata, timeout=TIMEOUT)
        try:
            if method == "LeaseKeepAlive":
                [data] = self.channel.stream_stream(path)(iter([data]), **options)
            else:
                data = self.channel.unary_unary(path)(data, **options)
        except grpc.RpcError as error:
            return Error(error.code().name, error.details())
        return getattr(pb, method + "Response").FromString(data)

    def stream(self, method, request, kind):
        """Yields the messages of a response stream, followed by an Error if it fails."""
        call = self.channel.unary_stream(f"/{SERVICES[method]}/{method}")(
            request.SerializeToString(), metadata=self.metadata, timeout=TIMEOUT
        )
        try:
            yield from map(kind.FromString, call)
        except grpc.RpcError as error:
            yield Error(error.code().name, error.details())
        finally:
            call.cancel()

    def open_watch_stream(self):
        return WatchStream(self)


class WatchStream:
    """A Watch call whose responses are read in the background."""

    def __init__(self, client):
        self.requests = queue.SimpleQueue()
        self.responses = queue.SimpleQueue()
        method = client.channel.stream_stream("/etcdserverpb.Watch/Watch")
        self.call = method(iter(self.requests.get, None), metadata=client.metadata)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        try:
            for data in self.call:
                self.responses.put(pb.WatchResponse.FromString(data))
            self.responses.put(Error("OK", "stream ended"))
        except grpc.RpcError as error:
            self.responses.put(Error(error.code().name, error.details()))

    def send(self, request):
        self.requests.put(request.SerializeToString())

    def close(self):
        self.requests.put(None)
        self.call.cancel()

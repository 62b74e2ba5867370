"""A client for the JSON gateway, with the interface of the gRPC client."""

import base64
import http.client
import json
import queue
import socket
import ssl
import threading

import grpc

from support.etcd_client import TIMEOUT, Error, method_of, pb

PATHS = {
    "Range": "kv/range",
    "Put": "kv/put",
    "DeleteRange": "kv/deleterange",
    "Txn": "kv/txn",
    "Compact": "kv/compaction",
    "LeaseGrant": "lease/grant",
    "LeaseRevoke": "lease/revoke",
    "LeaseKeepAlive": "lease/keepalive",
    "LeaseTimeToLive": "lease/timetolive",
    "LeaseLeases": "lease/leases",
    "Watch": "watch",
    "Lock": "lock/lock",
    "Unlock": "lock/unlock",
    "Campaign": "election/campaign",
    "Proclaim": "election/proclaim",
    "Resign": "election/resign",
    "Leader": "election/leader",
}
# The fields whose names in JSON differ from those in the schema.
NAMES = {"id": "ID", "ttl": "TTL", "granted_ttl": "grantedTTL", "create": "create_request"}
OPERATIONS = {"range": "range", "put": "put", "delete": "delete_range", "txn": "txn"}
CODES = {code.value[0]: code.name for code in grpc.StatusCode}


def json_name(field):
    kind = field.containing_type.name
    if kind in ("RequestOp", "ResponseOp"):
        return f"{kind.removesuffix('Op').lower()}_{OPERATIONS[field.name]}"
    return NAMES.get(field.name, field.name)


def encode(message):
    def convert(value):
        if hasattr(value, "ListFields"):
            return encode(value)
        return base64.b64encode(value).decode() if isinstance(value, bytes) else value

    return {
        json_name(field): [*map(convert, value)] if field.is_repeated else convert(value)
        for field, value in message.ListFields()
    }


def decode(members, message):
    """Fills in a message, and fails if the JSON has other names or types than etcd's."""
    fields = {json_name(field): field for field in message.DESCRIPTOR.fields}
    message.SetInParent()
    for name, content in members.items():
        field = fields[name]
        for value in content if field.is_repeated else [content]:
            if field.message_type:
                nested = getattr(message, field.name)
                decode(value, nested.add() if field.is_repeated else nested)
                continue
            if field.type == field.TYPE_BYTES:
                value = base64.b64decode(value, validate=True)
            elif name == "type":
                value = ["PUT", "DELETE"].index(value)
            elif field.type == field.TYPE_INT64:
                assert isinstance(value, str), f"{name} must be a string"
                # Cluster and member IDs are unsigned.
                value = (int(value) + (1 << 63)) % (1 << 64) - (1 << 63)
            if field.is_repeated:
                getattr(message, field.name).append(value)
            else:
                setattr(message, field.name, value)
    return message


def read_stream(response, kind):
    """Yields the messages of a stream, or an Error if a chunk isn't exactly one message."""
    while size := int(response.fp.readline() or b"0", 16):
        chunk = response.fp.read(size + 2).strip()
        # Some etcd versions send the newline after a message as another chunk.
        if not chunk:
            continue
        try:
            members = json.loads(chunk)
        except ValueError:
            yield Error("INVALID", f"a chunk isn't one message: {chunk[:60]}")
            return
        if "error" in members:
            error = members["error"]
            yield Error(CODES[error.get("code") or error["grpc_code"]], error["message"])
        else:
            yield decode(members["result"], kind())


class GatewayClient:
    """Calls the same server as a gRPC client, as the same user."""

    def __init__(self, client):
        self.port = client.port
        self.tls = client.ca and ssl.create_default_context(cafile=client.ca)
        self.headers = {"Authorization": client.metadata[0][1]} if client.metadata else {}

    def post(self, request):
        address = f"127.0.0.1:{self.port}"
        if self.tls:
            connection = http.client.HTTPSConnection(address, timeout=TIMEOUT, context=self.tls)
        else:
            connection = http.client.HTTPConnection(address, timeout=TIMEOUT)
        path = f"/v3/{PATHS[method_of(request)]}"
        connection.request("POST", path, json.dumps(encode(request)).encode(), self.headers)
        return connection

    def call(self, request):
        """Returns the response to a request, or an Error."""
        kind = getattr(pb, method_of(request) + "Response")
        connection = self.post(request)
        try:
            response = connection.getresponse()
            if response.status != 200:
                error = json.load(response)
                return Error(CODES[error["code"]], error["message"])
            if kind is pb.LeaseKeepAliveResponse:
                [message] = read_stream(response, kind)
                return message
            return decode(json.load(response), kind())
        finally:
            connection.close()

    def open_watch_stream(self):
        return GatewayWatchStream(self)


class GatewayWatchStream:
    """A Watch call that has only one request, and whose responses are read in the background."""

    def __init__(self, client):
        self.client, self.socket = client, None
        self.responses = queue.SimpleQueue()

    def send(self, request):
        connection = self.client.post(request)
        self.socket = connection.sock
        # A watch may be idle for any time.
        self.socket.settimeout(None)
        threading.Thread(target=self.read, args=[connection], daemon=True).start()

    def read(self, connection):
        try:
            for message in read_stream(connection.getresponse(), pb.WatchResponse):
                self.responses.put(message)
            self.responses.put(Error("OK", "stream ended"))
        except Exception as error:
            self.responses.put(Error("INVALID", repr(error)))

    def close(self):
        self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()

package import RoostBase
import RoostWire

/// The JSON names and types of etcd's protobuf fields, and the conversion of JSON requests.
///
/// In JSON, bytes are Base64-encoded, 64-bit integers are strings, and zero or empty fields are
/// omitted. Requests may also use JSON numbers, and field names may be in snake case or camel case.
/// Unknown fields are ignored, so that clients of newer etcd versions work.
package enum EtcdSchema {
  struct Field: Sendable {
    enum Kind: Sendable {
      case bytes, string, bool, int64, uint64, uint32
      case enumeration([String])
      case message
    }

    let number: Int
    let name: String
    /// The camel-case name that requests may also use, such as `rangeEnd` for `range_end`.
    let camelCaseName: String
    let type: String
    let kind: Kind
    let isRepeated: Bool

    /// Parses `number:name:type`, where `*` marks a repeated type.
    fileprivate init(_ definition: String) {
      let parts = definition.split(separator: ":").map(String.init)
      let words = parts[1].split(separator: "_")
      number = Int(parts[0]) ?? 0
      name = parts[1]
      camelCaseName = words.dropFirst().reduce(String(words.first ?? "")) { name, word in
        name + word.prefix(1).uppercased() + word.dropFirst()
      }
      type = String(parts[2].drop { $0 == "*" })
      isRepeated = parts[2].hasPrefix("*")
      let scalars: [String: Kind] = [
        "bytes": .bytes, "string": .string, "bool": .bool, "int64": .int64, "uint64": .uint64,
        "uint32": .uint32,
      ]
      kind = scalars[type] ?? EtcdSchema.enums[type].map { .enumeration($0) } ?? .message
    }
  }

  /// Converts a JSON request to a protobuf message.
  package static func encodeRequest(
    _ json: JSON,
    for method: EtcdMethod
  ) throws(EtcdError) -> [UInt8] {
    var output: [UInt8] = []
    try encode(json, method.messageTypes.request, depth: 1, into: &output)
    return output
  }

  // MARK: Requests

  private static func encode(
    _ json: JSON,
    _ typeName: String,
    depth: Int,
    into output: inout [UInt8]
  ) throws(EtcdError) {
    guard case .object(let members) = json, let fields = messages[typeName] else {
      throw malformed("invalid \(typeName): expected a JSON object")
    }
    for member in members where member.value != .null {
      guard
        let field = fields.first(where: {
          $0.name == member.name || $0.camelCaseName == member.name
        })
      else { continue }
      if field.isRepeated {
        guard case .array(let elements) = member.value else {
          throw malformed("invalid \(field.name): expected a JSON array")
        }
        for element in elements { try encode(element, field, depth: depth, into: &output) }
      } else {
        try encode(member.value, field, depth: depth, into: &output)
      }
    }
  }

  private static func malformed(_ reason: String) -> EtcdError {
    EtcdError(.invalidArgument, reason)
  }

  private static func encode(
    _ json: JSON,
    _ field: Field,
    depth: Int,
    into output: inout [UInt8]
  ) throws(EtcdError) {
    switch (field.kind, json) {
    case (.bytes, .string(let text)):
      guard let bytes = Base64.decode(text) else {
        throw malformed("invalid \(field.name): expected Base64")
      }
      output.append(element: field.number, bytes)
    case (.string, .string(let text)): output.append(element: field.number, Array(text.utf8))
    case (.bool, .bool(let flag)): output.append(field: field.number, flag)
    case (.int64, _), (.uint64, _), (.uint32, _):
      let number =
        field.type == "int64" ? json.signed.map { UInt64(bitPattern: $0) } : json.unsigned
      guard let number else { throw malformed("\(field.name) is not a valid \(field.type)") }
      output.append(field: field.number, number)
    case (.enumeration(let names), _):
      let name = json.bytes ?? []
      guard
        let number = json.unsigned
          ?? names.firstIndex(where: { $0.utf8.elementsEqual(name) }).map(UInt64.init)
      else { throw malformed("\(field.name) must be one of: \(names.joined(separator: ", "))") }
      // Keep a zero in a repeated field, where it is an element rather than the default.
      output.append(varint: UInt64(field.number) << 3)
      output.append(varint: number)
    case (.message, _):
      // Each level copies the levels below it, so limit the depth to what a transaction can use.
      guard depth <= 2 * CommandLimits.nestingDepth else { throw .tooManyOperations }
      var nested: [UInt8] = []
      try encode(json, field.type, depth: depth + 1, into: &nested)
      output.append(element: field.number, nested)
    case (.bytes, _), (.string, _), (.bool, _):
      throw malformed("invalid \(field.name): expected \(field.type)")
    }
  }

  // MARK: Schema

  /// The fields of each message type, keyed by type name.
  static let messages: [String: [Field]] = Dictionary(
    uniqueKeysWithValues: tokenize(definitions).map { ($0[0], $0.dropFirst().map { Field($0) }) }
  )

  private static let enums: [String: [String]] = Dictionary(
    uniqueKeysWithValues: tokenize(enumerations).map { ($0[0], Array($0.dropFirst())) }
  )

  /// Splits `text` into one token list per definition, treating indented lines as continuations.
  private static func tokenize(_ text: String) -> [[String]] {
    var result: [[String]] = []
    for line in text.split(separator: "\n") {
      let tokens = line.split(separator: " ").map(String.init)
      if line.hasPrefix(" ") {
        result[result.count - 1] += tokens
      } else {
        result.append(tokens)
      }
    }
    return result
  }

  private static let enumerations = """
    AlarmAction GET ACTIVATE DEACTIVATE
    AlarmType NONE NOSPACE CORRUPT
    CompareResult EQUAL GREATER LESS NOT_EQUAL
    CompareTarget VERSION CREATE MOD VALUE LEASE
    EventType PUT DELETE
    FilterType NOPUT NODELETE
    SortOrder NONE ASCEND DESCEND
    SortTarget KEY VERSION CREATE MOD VALUE
    """

  private static let definitions = """
    ResponseHeader 1:cluster_id:uint64 2:member_id:uint64 3:revision:int64 4:raft_term:uint64
    RangeRequest 1:key:bytes 2:range_end:bytes 3:limit:int64 4:revision:int64 5:sort_order:SortOrder
      6:sort_target:SortTarget 7:serializable:bool 8:keys_only:bool 9:count_only:bool
      10:min_mod_revision:int64 11:max_mod_revision:int64 12:min_create_revision:int64
      13:max_create_revision:int64
    RangeResponse 1:header:ResponseHeader 2:kvs:*KeyValue 3:more:bool 4:count:int64
    PutRequest 1:key:bytes 2:value:bytes 3:lease:int64 4:prev_kv:bool 5:ignore_value:bool
      6:ignore_lease:bool
    PutResponse 1:header:ResponseHeader 2:prev_kv:KeyValue
    DeleteRangeRequest 1:key:bytes 2:range_end:bytes 3:prev_kv:bool
    DeleteRangeResponse 1:header:ResponseHeader 2:deleted:int64 3:prev_kvs:*KeyValue
    RequestOp 1:request_range:RangeRequest 2:request_put:PutRequest
      3:request_delete_range:DeleteRangeRequest 4:request_txn:TxnRequest
    ResponseOp 1:response_range:RangeResponse 2:response_put:PutResponse
      3:response_delete_range:DeleteRangeResponse 4:response_txn:TxnResponse
    Compare 1:result:CompareResult 2:target:CompareTarget 3:key:bytes 4:version:int64
      5:create_revision:int64 6:mod_revision:int64 7:value:bytes 8:lease:int64 64:range_end:bytes
    TxnRequest 1:compare:*Compare 2:success:*RequestOp 3:failure:*RequestOp
    TxnResponse 1:header:ResponseHeader 2:succeeded:bool 3:responses:*ResponseOp
    CompactionRequest 1:revision:int64 2:physical:bool
    CompactionResponse 1:header:ResponseHeader
    HashRequest
    HashKVRequest 1:revision:int64
    HashKVResponse 1:header:ResponseHeader 2:hash:uint32 3:compact_revision:int64
      4:hash_revision:int64
    HashResponse 1:header:ResponseHeader 2:hash:uint32
    WatchRequest 1:create_request:WatchCreateRequest 2:cancel_request:WatchCancelRequest
      3:progress_request:WatchProgressRequest
    WatchCreateRequest 1:key:bytes 2:range_end:bytes 3:start_revision:int64 4:progress_notify:bool
      5:filters:*FilterType 6:prev_kv:bool 7:watch_id:int64 8:fragment:bool
    WatchCancelRequest 1:watch_id:int64
    WatchProgressRequest
    WatchResponse 1:header:ResponseHeader 2:watch_id:int64 3:created:bool 4:canceled:bool
      5:compact_revision:int64 6:cancel_reason:string 7:fragment:bool 11:events:*Event
    LeaseGrantRequest 1:TTL:int64 2:ID:int64
    LeaseGrantResponse 1:header:ResponseHeader 2:ID:int64 3:TTL:int64 4:error:string
    LeaseRevokeRequest 1:ID:int64
    LeaseRevokeResponse 1:header:ResponseHeader
    LeaseKeepAliveRequest 1:ID:int64
    LeaseKeepAliveResponse 1:header:ResponseHeader 2:ID:int64 3:TTL:int64
    LeaseTimeToLiveRequest 1:ID:int64 2:keys:bool
    LeaseTimeToLiveResponse 1:header:ResponseHeader 2:ID:int64 3:TTL:int64 4:grantedTTL:int64
      5:keys:*bytes
    LeaseLeasesRequest
    LeaseStatus 1:ID:int64
    LeaseLeasesResponse 1:header:ResponseHeader 2:leases:*LeaseStatus
    Member 1:ID:uint64 2:name:string 3:peerURLs:*string 4:clientURLs:*string 5:isLearner:bool
    MemberListRequest 1:linearizable:bool
    MemberListResponse 1:header:ResponseHeader 2:members:*Member
    DefragmentRequest
    DefragmentResponse 1:header:ResponseHeader
    MoveLeaderRequest 1:targetID:uint64
    MoveLeaderResponse 1:header:ResponseHeader
    AlarmRequest 1:action:AlarmAction 2:memberID:uint64 3:alarm:AlarmType
    AlarmMember 1:memberID:uint64 2:alarm:AlarmType
    AlarmResponse 1:header:ResponseHeader 2:alarms:*AlarmMember
    SnapshotRequest
    SnapshotResponse 1:header:ResponseHeader 2:remaining_bytes:uint64 3:blob:bytes 4:version:string
    StatusRequest
    StatusResponse 1:header:ResponseHeader 2:version:string 3:dbSize:int64 4:leader:uint64
      5:raftIndex:uint64 6:raftTerm:uint64 7:raftAppliedIndex:uint64 8:errors:*string
      9:dbSizeInUse:int64 10:isLearner:bool 11:storageVersion:string 12:dbSizeQuota:int64
      13:downgradeInfo:DowngradeInfo
    DowngradeInfo 1:enabled:bool 2:targetVersion:string
    AuthStatusRequest
    AuthStatusResponse 1:header:ResponseHeader 2:enabled:bool 3:authRevision:uint64
    AuthenticateRequest 1:name:string 2:password:string
    AuthenticateResponse 1:header:ResponseHeader 2:token:string
    KeyValue 1:key:bytes 2:create_revision:int64 3:mod_revision:int64 4:version:int64 5:value:bytes
      6:lease:int64
    Event 1:type:EventType 2:kv:KeyValue 3:prev_kv:KeyValue
    LockRequest 1:name:bytes 2:lease:int64
    LockResponse 1:header:ResponseHeader 2:key:bytes
    UnlockRequest 1:key:bytes
    UnlockResponse 1:header:ResponseHeader
    CampaignRequest 1:name:bytes 2:lease:int64 3:value:bytes
    CampaignResponse 1:header:ResponseHeader 2:leader:LeaderKey
    LeaderKey 1:name:bytes 2:key:bytes 3:rev:int64 4:lease:int64
    LeaderRequest 1:name:bytes
    LeaderResponse 1:header:ResponseHeader 2:kv:KeyValue
    ResignRequest 1:leader:LeaderKey
    ResignResponse 1:header:ResponseHeader
    ProclaimRequest 1:leader:LeaderKey 2:value:bytes
    ProclaimResponse 1:header:ResponseHeader
    """
}

package import RoostBase

/// A cluster administration request, sent as the body of an admin frame.
///
///     offset  size  field
///     0       1     kind   1 membership change, 2 leadership transfer, 3 feature level hold,
///                          5 member replacement
///     1       ...   body
///
/// Each request describes a desired state, and succeeds at once if that is in effect. It also names
/// the state that it replaces, or 0 to replace any. If the cluster is in neither state, the request
/// fails with ``ErrorCode/clusterStateChanged``, so a retry can't undo a later change.
package enum AdminRequest: Hashable, Sendable {
  /// Adds, removes, promotes, or demotes members (kind 1).
  case change(MembershipChange)
  /// Transfers leadership to another member (kind 2).
  ///
  /// The body is the 8-byte member ID, or 0 to let the leader choose the best candidate, and the
  /// 8-byte term of the leader to depose.
  case transferLeadership(NodeID, term: Term = .zero)
  /// Pins the log's feature level so that members can be downgraded (kind 3).
  ///
  /// The body is one byte, which is 1 to pin the level or 0 to let it advance again, and an 8-byte
  /// log index after which the hold must not have changed.
  case holdLevel(Bool, asOf: LogIndex = .zero)
  /// Replaces a member with an empty node that has the same ID (kind 5).
  case replaceMember(MemberReplacement)
}

/// A request to give a member's place to a new data directory (admin request kind 5).
///
///     size  field
///     8     id
///     8     incarnation  the new data directory's ID, or 0 for the node that the leader has found
///                        waiting under this ID
///     2+n   address      the address that peers connect to, or empty for unchanged
///     8     version      the expected membership version, or 0 to skip the check
package struct MemberReplacement: Hashable, Sendable {
  package let id: NodeID
  package let incarnation: UInt64
  package let address: [UInt8]
  package var version: UInt64 = 0

  package init(_ id: NodeID, incarnation: UInt64 = 0, address: [UInt8] = []) {
    self.id = id
    self.incarnation = incarnation
    self.address = address
  }
}

/// The role that a member will have after a membership change.
package enum MemberTargetRole: UInt8, Hashable, Sendable {
  /// The member replicates the log but doesn't vote.
  case learner = 0
  /// The member votes. A new member joins as a learner and is promoted once it has caught up.
  case voter = 1
  /// The member is removed from the cluster.
  case removed = 2
}

/// The desired state of one member after a membership change.
///
///     size  field
///     8     id
///     1     target role  0 learner, 1 voter, 2 removed
///     1     priority     the healthy voter with the highest priority is the preferred leader;
///                        0 to lead only as a last resort; 255 for unchanged (1 for a new member)
///     8     incarnation  a new member's data directory ID, from its status; otherwise 0
///     2+n   address      the address that peers connect to, or empty for unchanged
package struct MemberUpdate: Hashable, Sendable {
  package static let maxAddressLength = 255
  package static let unchangedPriority: UInt8 = 255

  package let id: NodeID
  package let targetRole: MemberTargetRole
  package var priority: UInt8
  package var incarnation: UInt64
  package var address: [UInt8]

  package init(
    _ id: NodeID,
    _ targetRole: MemberTargetRole,
    priority: UInt8 = MemberUpdate.unchangedPriority,
    incarnation: UInt64 = 0,
    address: [UInt8] = []
  ) {
    self.id = id
    self.targetRole = targetRole
    self.priority = priority
    self.incarnation = incarnation
    self.address = address
  }
}

/// A set of member updates that take effect atomically (admin request kind 1).
///
/// New voters are added and outgoing voters are removed in the same step. Members that aren't
/// listed are unaffected.
///
///     size  field
///     1     flags    bit 0: reply when the change starts instead of when it completes
///     8     version  the expected membership version, or 0 to skip the check
///     2     count    number of updates, 1 to 64
///     ...   updates  sorted by member ID, without duplicates
package struct MembershipChange: Hashable, Sendable {
  package static let maxUpdates = 64

  package let updates: [MemberUpdate]
  package var version: UInt64 = 0
  /// Whether the leader replies as soon as the change has started.
  ///
  /// The change continues in the background, even across leader changes.
  package var repliesImmediately = false

  package init(_ updates: [MemberUpdate]) {
    self.updates = updates.sorted { $0.id < $1.id }
  }
}

extension AdminRequest: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    switch try input.read(UInt8.self) {
    case 1: self = .change(try MembershipChange(decoding: &input))
    case 2:
      self = .transferLeadership(try NodeID(decoding: &input), term: try Term(decoding: &input))
    case 3:
      let isHeld = try input.readFlag("feature level hold flag")
      self = .holdLevel(isHeld, asOf: try LogIndex(decoding: &input))
    case 5: self = .replaceMember(try MemberReplacement(decoding: &input))
    default: throw .invalid("admin request kind")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .change(let change):
      output.append(1)
      change.encode(into: &output)
    case .transferLeadership(let member, let term):
      output.append(2)
      member.encode(into: &output)
      term.encode(into: &output)
    case .holdLevel(let isHeld, let index):
      output.append(3)
      output.append(isHeld ? 1 : 0)
      index.encode(into: &output)
    case .replaceMember(let replacement):
      output.append(5)
      replacement.encode(into: &output)
    }
  }
}

extension MemberReplacement: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    id = try NodeID(decoding: &input)
    guard id > .zero else { throw .invalid("member id") }
    incarnation = try input.read()
    address = try input.readShortBytes("address", limit: MemberUpdate.maxAddressLength)
    version = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    id.encode(into: &output)
    output.append(littleEndian: incarnation)
    output.append(short: address)
    output.append(littleEndian: version)
  }
}

extension MemberUpdate: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    id = try NodeID(decoding: &input)
    guard id > .zero else { throw .invalid("member id") }
    targetRole = try input.readCase("member target role")
    priority = try input.read()
    incarnation = try input.read()
    address = try input.readShortBytes("address", limit: Self.maxAddressLength)
  }

  package func encode(into output: inout [UInt8]) {
    id.encode(into: &output)
    output.append(targetRole.rawValue)
    output.append(priority)
    output.append(littleEndian: incarnation)
    output.append(short: address)
  }
}

extension MembershipChange: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    guard flags < 2 else { throw .invalid("change flags") }
    repliesImmediately = flags & 1 != 0
    version = try input.read()
    let count = Int(try input.read(UInt16.self))
    guard count > 0, count <= Self.maxUpdates else { throw .invalid("number of members") }
    var updates: [MemberUpdate] = []
    for _ in 0..<count {
      let update = try MemberUpdate(decoding: &input)
      if let last = updates.last, last.id >= update.id { throw .invalid("member order") }
      updates.append(update)
    }
    self.updates = updates
  }

  package func encode(into output: inout [UInt8]) {
    output.append(repliesImmediately ? 1 : 0)
    output.append(littleEndian: version)
    output.append(shortList: updates)
  }
}

package import RoostBase
package import RoostRaft

/// The message in which a node tells a peer what it knows about the cluster.
///
/// Notices let the founder see that all initial members are empty, an empty node see that it lost
/// its disk, and a lagging node learn the members' new addresses.
///
///     size  field
///     8     incarnation           of the sender's journal
///     1     condition
///     8     identity              of the sender's cluster, or 0 if it has no membership
///     8     receiver incarnation  from the sender's membership, or 0 if it isn't listed
///     1     creation mode
///     1     admits anonymous      1 if the sender has TLS, but serves clients without certificates
///     2     initial member count  at most 64, followed by 8-byte IDs in ascending order
///     ...   membership            the sender's committed one
package struct BootstrapNotice: Equatable, Sendable {
  package enum Condition: UInt8, Sendable {
    /// The sender has no data, and knows of no cluster.
    case empty
    /// The sender has no data, but is in contact with a member of an existing cluster.
    case expected
    /// The sender has lost its whole log to corruption, and is waiting for a repair.
    case damaged
    /// The sender has a membership.
    case member
  }

  package var incarnation: Incarnation
  package var condition: Condition
  package var identity = ClusterIdentity.zero
  package var receiverIncarnation = Incarnation.zero
  package var creationMode = ServerSettings.CreationMode.onRequest
  package var admitsAnonymousClients = false
  package var initialMembers: [NodeID] = []
  package var membership = Membership.none

  var hasData: Bool { condition == .damaged || condition == .member }
}

extension BootstrapNotice: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    incarnation = try Incarnation(decoding: &input)
    condition = try input.readCase("condition")
    identity = try ClusterIdentity(decoding: &input)
    receiverIncarnation = try Incarnation(decoding: &input)
    creationMode = try input.readCase("creation mode")
    admitsAnonymousClients = try input.readFlag("anonymous clients flag")
    let count = Int(try input.read(UInt16.self))
    guard count <= Membership.memberLimit else { throw .invalid("initial member count") }
    for _ in 0..<count {
      let id = try NodeID(decoding: &input)
      guard id > initialMembers.last ?? .zero else { throw .invalid("initial member order") }
      initialMembers.append(id)
    }
    membership = try Membership(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    precondition(initialMembers.count <= Membership.memberLimit, "too many initial members")
    incarnation.encode(into: &output)
    output.append(condition.rawValue)
    identity.encode(into: &output)
    receiverIncarnation.encode(into: &output)
    output.append(creationMode.rawValue)
    output.append(admitsAnonymousClients ? 1 : 0)
    output.append(littleEndian: UInt16(initialMembers.count))
    for id in initialMembers { id.encode(into: &output) }
    membership.encode(into: &output)
  }
}

package import RoostBase

/// The message with which nodes compare incarnations, to bootstrap a cluster or detect a lost disk.
///
///     offset  size  field
///     0       8     incarnation           the incarnation of the sender's journal
///     8       1     knows membership      1 if the sender's log has a membership, otherwise 0
///     9       8     receiver incarnation  from that membership or the last notice; 0 if unknown
///     17      2     member count          at most 64, followed by 8-byte IDs in ascending order
///     ...     8     state ID              with a membership, its committed version; otherwise the
///                                         hash of the restored state, or 0 if starting empty
package struct BootstrapNotice: Equatable, Sendable {
  package static let maxInitialMembers = 64

  package var incarnation: UInt64
  package var knowsMembership: Bool
  package var receiverIncarnation: UInt64
  package var initialMembers: [NodeID]
  package var stateID: UInt64

  package init(
    incarnation: UInt64,
    knowsMembership: Bool,
    receiverIncarnation: UInt64,
    initialMembers: [NodeID],
    stateID: UInt64 = 0
  ) {
    precondition(initialMembers.count <= Self.maxInitialMembers, "too many initial members")
    self.incarnation = incarnation
    self.knowsMembership = knowsMembership
    self.receiverIncarnation = receiverIncarnation
    self.initialMembers = initialMembers
    self.stateID = stateID
  }
}

extension BootstrapNotice: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    incarnation = try input.read()
    knowsMembership = try input.readFlag("membership flag")
    receiverIncarnation = try input.read()
    let count = Int(try input.read(UInt16.self))
    guard count <= Self.maxInitialMembers else { throw .invalid("initial member count") }
    initialMembers = []
    for _ in 0..<count {
      let id = try NodeID(decoding: &input)
      guard id > initialMembers.last ?? .zero else { throw .invalid("initial member order") }
      initialMembers.append(id)
    }
    stateID = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: incarnation)
    output.append(knowsMembership ? 1 : 0)
    output.append(littleEndian: receiverIncarnation)
    output.append(littleEndian: UInt16(initialMembers.count))
    for id in initialMembers { id.encode(into: &output) }
    output.append(littleEndian: stateID)
  }
}

package import RoostBase

/// What the founders of a cluster tell each other before there is one.
///
///     offset  size  field
///     0       8     incarnation             of the sender's journal
///     8       1     knows membership        1 if the sender's log has one, else 0
///     9       8     receiver's incarnation  as that membership has it, or as the sender has heard it; 0: neither
///     17      2     founders                how many follow, at most 64, each: id 8; ascending
///     ...     8     start                   the hash of the restored state that the sender begins with; 0: an empty one
package struct BootstrapNotice: Equatable, Sendable {
  package static let maxInitialMembers = 64

  package var incarnation: UInt64
  package var knowsMembership: Bool
  package var receiverIncarnation: UInt64
  package var initialMembers: [NodeID]
  package var start: UInt64

  package init(
    incarnation: UInt64,
    knowsMembership: Bool,
    receiverIncarnation: UInt64,
    initialMembers: [NodeID],
    start: UInt64 = 0
  ) {
    precondition(initialMembers.count <= Self.maxInitialMembers, "a cluster keeps its size limit")
    self.incarnation = incarnation
    self.knowsMembership = knowsMembership
    self.receiverIncarnation = receiverIncarnation
    self.initialMembers = initialMembers
    self.start = start
  }
}

extension BootstrapNotice: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    incarnation = try input.read()
    knowsMembership = try input.readFlag("membership flag")
    receiverIncarnation = try input.read()
    let count = Int(try input.read(UInt16.self))
    guard count <= Self.maxInitialMembers else { throw .invalid("number of founders") }
    initialMembers = []
    for _ in 0..<count {
      let id = try NodeID(decoding: &input)
      guard id > initialMembers.last ?? .zero else { throw .invalid("order of founders") }
      initialMembers.append(id)
    }
    start = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: incarnation)
    output.append(knowsMembership ? 1 : 0)
    output.append(littleEndian: receiverIncarnation)
    output.append(littleEndian: UInt16(initialMembers.count))
    for id in initialMembers { id.encode(into: &output) }
    output.append(littleEndian: start)
  }
}

package import RoostBase

/// What the founders of a cluster tell each other before there is one.
///
///     offset  size  field
///     0       8     incarnation             of the sender's journal
///     8       1     knows membership        1 if the sender's log has one, else 0
///     9       8     receiver's incarnation  as that membership has it, or as the sender has heard it; 0: neither
///     17      2     founders                how many follow, at most 64, each: id 8; ascending
///     ...     8     start                   the hash of the restored state that the sender begins with; 0: an empty one
package struct FoundingNotice: Equatable, Sendable {
  package static let founderLimit = 64

  package var incarnation: UInt64
  package var knowsMembership: Bool
  package var incarnationOfReceiver: UInt64
  package var founders: [NodeID]
  package var start: UInt64

  package init(
    incarnation: UInt64,
    knowsMembership: Bool,
    incarnationOfReceiver: UInt64,
    founders: [NodeID],
    start: UInt64 = 0
  ) {
    precondition(founders.count <= Self.founderLimit, "a cluster keeps its size limit")
    self.incarnation = incarnation
    self.knowsMembership = knowsMembership
    self.incarnationOfReceiver = incarnationOfReceiver
    self.founders = founders
    self.start = start
  }
}

extension FoundingNotice: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    incarnation = try input.read()
    knowsMembership = try input.readFlag("membership flag")
    incarnationOfReceiver = try input.read()
    let count = Int(try input.read(UInt16.self))
    guard count <= Self.founderLimit else { throw .invalid("number of founders") }
    founders = []
    for _ in 0..<count {
      let id = try NodeID(decoding: &input)
      guard id > founders.last ?? .zero else { throw .invalid("order of founders") }
      founders.append(id)
    }
    start = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: incarnation)
    output.append(knowsMembership ? 1 : 0)
    output.append(littleEndian: incarnationOfReceiver)
    output.append(littleEndian: UInt16(founders.count))
    for id in founders { id.encode(into: &output) }
    output.append(littleEndian: start)
  }
}

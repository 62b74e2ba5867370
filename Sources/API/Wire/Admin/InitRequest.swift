package import RoostBase

/// A request to begin or continue creating a cluster, sent as the body of an initialize frame.
///
/// The client repeats the request until the cluster exists. The node replies immediately, and
/// creates the cluster only while it handles a request, so an abandoned attempt has no effect.
///
///     size  field
///     8     identity       from the last reply, or 0 to begin an attempt
///     2     member count   at most 64, followed by each ID (8) and address (1+n)
///     8     backup size    0 to create an empty cluster
///     8     revision bump  added to the backup's revision, or 0 for the default
///     1     salvage        1 to keep the readable parts of a damaged backup
///     8     offset         of the part in the backup
///     4+n   part           at most 1 MiB of the backup
package struct InitRequest: Hashable, Sendable {
  package static let maxMemberCount = 64
  package static let maxPartSize = 1 << 20
  package static let maxRevisionBump: UInt64 = 99_999_999_999_999

  package var identity = ClusterIdentity.zero
  /// The addresses of the nodes to include along with the founder's configured peers.
  package var members: [NodeID: String] = [:]
  package var backupByteCount: UInt64 = 0
  package var revisionBump: UInt64 = 0
  package var salvages = false
  package var offset: UInt64 = 0
  package var part: [UInt8] = []

  package init() {}
}

/// The progress of creating a cluster.
///
/// A client that may not create a cluster gets a `Failure` instead.
///
///     size  field
///     2     error code  0
///     1     stage
///     8     identity    of the attempt or the existing cluster, or 0 if there is neither
///     8     offset      of the next part of the backup
///     4+n   text        UTF-8
package struct InitReply: Hashable, Sendable {
  package enum Stage: UInt8, Sendable {
    /// The attempt can't proceed for the reason in the text, which may be temporary.
    case blocked = 1
    /// The attempt has ended for the reason in the text, and nothing was created.
    case refused
    case receiving
    /// The founder is loading the backup, and the text describes its progress.
    case loading
    /// The founder is writing the cluster's initial state, which the text describes.
    case creating
    /// The node has data, so it was either created by this attempt or existed before.
    case exists
  }

  private static let maxTextSize = 1 << 16

  package let stage: Stage
  package let identity: ClusterIdentity
  package let offset: UInt64
  package let text: String

  package init(
    _ stage: Stage,
    _ text: String = "",
    identity: ClusterIdentity = .zero,
    offset: UInt64 = 0
  ) {
    self.stage = stage
    self.identity = identity
    self.offset = offset
    self.text = text
  }
}

extension InitRequest: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    identity = try ClusterIdentity(decoding: &input)
    let count = Int(try input.read(UInt16.self))
    guard count <= Self.maxMemberCount else { throw .invalid("number of members") }
    for _ in 0..<count {
      let id = try NodeID(decoding: &input)
      guard id > members.keys.max() ?? .zero else { throw .invalid("member order") }
      members[id] = try input.readShortText("address")
    }
    backupByteCount = try input.read()
    revisionBump = try input.read()
    guard revisionBump <= Self.maxRevisionBump else { throw .invalid("revision bump") }
    salvages = try input.readFlag("salvage flag")
    offset = try input.read()
    part = try input.readPrefixedBytes("backup part", limit: Self.maxPartSize)
  }

  package func encode(into output: inout [UInt8]) {
    identity.encode(into: &output)
    output.append(shortCount: members.count)
    for (id, address) in members.sorted(by: { $0.key < $1.key }) {
      id.encode(into: &output)
      output.append(shortText: address)
    }
    output.append(littleEndian: backupByteCount)
    output.append(littleEndian: revisionBump)
    output.append(salvages ? 1 : 0)
    output.append(littleEndian: offset)
    output.append(prefixed: part)
  }
}

extension InitReply: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    guard try input.read(UInt16.self) == 0, let stage = Stage(rawValue: try input.read()) else {
      throw .invalid("stage")
    }
    self.stage = stage
    identity = try ClusterIdentity(decoding: &input)
    offset = try input.read()
    let bytes = try input.readPrefixedBytes("text", limit: Self.maxTextSize)
    text = String(decoding: bytes, as: UTF8.self)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: UInt16(0))
    output.append(stage.rawValue)
    identity.encode(into: &output)
    output.append(littleEndian: offset)
    output.append(prefixed: Array(text.utf8.prefix(Self.maxTextSize)))
  }
}

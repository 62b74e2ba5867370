package import RoostBase

/// The type of peer that initiates a connection.
package enum ConnectionRole: UInt8, Sendable {
  case client = 1
  case member = 2
}

/// The handshake message that the connecting side sends before any frames.
///
///     offset  size  field
///     0       8     magic         89 52 4F 4F 53 54 0D 0A  ("\x89ROOST\r\n")
///     8       2     min version   oldest protocol version that the sender supports
///     10      2     max version   newest protocol version that the sender supports
///     12      1     role          1 client, 2 member
///     13      1     has identity  1 if a member sends its cluster's identity in place of the ID
///     14      2     reserved      0
///     16      8     cluster       expected cluster ID; clients may send 0 to accept any
///     24      8     sender        the sender's member ID, or 0 for a client
///     32      8     receiver      expected member ID, or 0 to accept any
///     40      4     checksum      CRC-32C of bytes 0..<40
///
/// Over TLS, a member sends the receiver's incarnation in place of its ID, as proof of membership.
///
/// The first byte of the magic number distinguishes this protocol from text protocols. The CRLF at
/// the end of the magic number detects transports that convert line endings.
package struct Hello: Equatable, Sendable {
  package static let byteCount = 44
  package static let magic: UInt64 = 0x0A0D_5453_4F4F_5289
  /// The current protocol version, which is the only one defined so far.
  package static let version: UInt16 = 1

  package let minVersion: UInt16
  package let maxVersion: UInt16
  package let role: ConnectionRole
  /// The cluster ID, or 0 if there is an ``identity``.
  package let cluster: ClusterID
  package let identity: ClusterIdentity
  package let sender: NodeID
  package let receiver: NodeID

  package init(
    role: ConnectionRole,
    cluster: ClusterID,
    identity: ClusterIdentity = .zero,
    sender: NodeID = .zero,
    receiver: NodeID = .zero
  ) {
    precondition((role == .member) == (sender > .zero), "sender ID doesn't match the role")
    minVersion = Self.version
    maxVersion = Self.version
    self.role = role
    self.cluster = identity == .zero ? cluster : .zero
    self.identity = identity
    self.sender = sender
    self.receiver = receiver
  }
}

extension Hello: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    guard input.count >= Self.byteCount else {
      throw .truncated(needed: Self.byteCount, available: input.count)
    }
    let checksummedBytes = input.extracting(first: Self.byteCount - 4)
    guard try input.read(UInt64.self) == Self.magic else { throw .invalid("magic") }
    minVersion = try input.read()
    maxVersion = try input.read()
    let role = try input.read(UInt8.self)
    (cluster, identity) = try input.readCluster(afterReservedBytes: 2)
    sender = try NodeID(decoding: &input)
    receiver = try NodeID(decoding: &input)
    guard try input.read(UInt32.self) == CRC32C(of: checksummedBytes).value else { throw .checksum }
    guard let role = ConnectionRole(rawValue: role) else { throw .invalid("role") }
    self.role = role
    guard minVersion <= maxVersion else { throw .invalid("version range") }
    guard (role == .member) == (sender > .zero) else { throw .invalid("sender") }
  }

  package func encode(into output: inout [UInt8]) {
    let start = output.count
    output.append(littleEndian: Self.magic)
    output.append(littleEndian: minVersion)
    output.append(littleEndian: maxVersion)
    output.append(role.rawValue)
    output.append(cluster, identity, afterReservedBytes: 2)
    sender.encode(into: &output)
    receiver.encode(into: &output)
    output.append(littleEndian: CRC32C(of: output.span.extracting(start...)).value)
  }
}

/// The result of a handshake.
package enum HandshakeResult: UInt8, Sendable {
  case accepted = 0
  /// There is no common protocol version. The reply contains the node's newest supported version.
  case unknownVersion = 1
  /// The node has a different cluster ID or identity.
  case otherCluster = 2
  /// The node's ID doesn't match the expected receiver.
  case otherMember = 3
  /// The sender isn't a known member.
  case unknownMember = 4
  /// The node has reached its connection limit.
  case busy = 5
  /// The node requires TLS.
  case notEncrypted = 6
  /// A member didn't present a valid certificate for the ID that it claims, or a client presented
  /// none to a node that requires one.
  case wrongCertificate = 7
}

/// The reply to a ``Hello``.
///
/// If the handshake is accepted, frames follow. Otherwise, the node closes the connection.
///
///     offset  size  field
///     0       8     magic         same as in `Hello`
///     8       2     version       negotiated protocol version
///     10      1     result        0 accepted, 1 unknown version, 2 wrong cluster, 3 wrong member,
///                                 4 unknown member, 5 busy, 6 not encrypted, 7 wrong certificate
///     11      1     has identity  1 if a member gets the cluster's identity in place of the ID
///     12      4     reserved      0
///     16      8     cluster       the node's cluster ID
///     24      8     node          the node's ID
///     32      8     leader        the leader's ID, or 0 if unknown
///     40      8     cluster time  timestamp of the last applied entry
///     48      4     checksum      CRC-32C of bytes 0..<48
package struct HelloReply: Equatable, Sendable {
  package static let byteCount = 52

  package let version: UInt16
  package let result: HandshakeResult
  /// The cluster ID, or 0 if there is an ``identity``.
  package let cluster: ClusterID
  package let identity: ClusterIdentity
  package let node: NodeID
  package let leader: NodeID
  package let clusterTime: ClusterTime

  package init(
    result: HandshakeResult,
    cluster: ClusterID,
    identity: ClusterIdentity = .zero,
    node: NodeID,
    leader: NodeID,
    clusterTime: ClusterTime
  ) {
    version = Hello.version
    self.result = result
    self.cluster = identity == .zero ? cluster : .zero
    self.identity = identity
    self.node = node
    self.leader = leader
    self.clusterTime = clusterTime
  }
}

extension HelloReply: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    guard input.count >= Self.byteCount else {
      throw .truncated(needed: Self.byteCount, available: input.count)
    }
    let checksummedBytes = input.extracting(first: Self.byteCount - 4)
    guard try input.read(UInt64.self) == Hello.magic else { throw .invalid("magic") }
    version = try input.read()
    result = try input.readCase("handshake result")
    (cluster, identity) = try input.readCluster(afterReservedBytes: 4)
    node = try NodeID(decoding: &input)
    leader = try NodeID(decoding: &input)
    clusterTime = try ClusterTime(decoding: &input)
    guard try input.read(UInt32.self) == CRC32C(of: checksummedBytes).value else { throw .checksum }
  }

  package func encode(into output: inout [UInt8]) {
    let start = output.count
    output.append(littleEndian: Hello.magic)
    output.append(littleEndian: version)
    output.append(result.rawValue)
    output.append(cluster, identity, afterReservedBytes: 4)
    node.encode(into: &output)
    leader.encode(into: &output)
    clusterTime.encode(into: &output)
    output.append(littleEndian: CRC32C(of: output.span.extracting(start...)).value)
  }
}

extension Span<UInt8> {
  /// Reads a handshake's identity flag, reserved bytes, and cluster field.
  fileprivate mutating func readCluster(
    afterReservedBytes count: Int
  ) throws(WireError) -> (ClusterID, ClusterIdentity) {
    let hasIdentity = try readFlag("identity flag")
    guard try readBytes(count).allSatisfy({ $0 == 0 }) else { throw .invalid("reserved bytes") }
    let value = try read(UInt64.self)
    guard !hasIdentity || value != 0 else { throw .invalid("identity") }
    return hasIdentity ? (.zero, ClusterIdentity(value)) : (ClusterID(value), .zero)
  }
}

extension [UInt8] {
  fileprivate mutating func append(
    _ cluster: ClusterID,
    _ identity: ClusterIdentity,
    afterReservedBytes count: Int
  ) {
    append(identity == .zero ? 0 : 1)
    append(contentsOf: repeatElement(0, count: count))
    append(littleEndian: identity == .zero ? cluster.rawValue : identity.rawValue)
  }
}

package import RoostBase

/// The request ID that the cluster uses to deduplicate retries.
package enum RequestIdentity: Hashable, Sendable {
  /// A sequence number within a session.
  ///
  /// `firstIncomplete` acknowledges the replies to all lower sequence numbers. Sequence number 0
  /// bypasses deduplication, so only idempotent commands may use it. `firstIncomplete` then holds
  /// only the flag of ``backgroundRenewal(in:)``.
  case session(SessionID, SequenceNumber, firstIncomplete: SequenceNumber)
  /// A random 128-bit ID for a sessionless request, valid until cluster time passes `expiry`.
  case oneShot(OneShotID, expiry: ClusterTime)

  /// The ID of a request that a node sends on behalf of a frontend client.
  ///
  /// The server replaces it with an ID from one of the node's own sessions, unless the command is
  /// safe to repeat.
  package static let node = RequestIdentity.session(.node, .zero, firstIncomplete: .zero)

  /// The flag of a background renewal, in the field that sequence number 0 leaves unused.
  private static let backgroundFlag: UInt64 = 1 << 63

  /// Returns the ID of a renewal that no caller waits for, so that it may share a later log write.
  package static func backgroundRenewal(in session: SessionID) -> RequestIdentity {
    .session(session, .zero, firstIncomplete: SequenceNumber(backgroundFlag))
  }

  /// The session of a background renewal, or `nil` for any other request.
  package var backgroundSession: SessionID? {
    guard case .session(let session, .zero, let flags) = self else { return nil }
    return flags.rawValue & Self.backgroundFlag == 0 ? nil : session
  }
}

extension SessionID {
  /// The placeholder for a session of the node that sends the request.
  package static let node = SessionID(1)
}

/// A random 128-bit ID for a request without a session.
///
/// Normally, the ID and the expiry together identify the request. If the top bit is set, the ID
/// alone identifies it, so a client that doesn't know the original expiry can retry with a later
/// expiry. Such a standalone ID costs an extra entry in the deduplication state.
package struct OneShotID: Hashable, Sendable {
  package let high: UInt64
  package let low: UInt64
  /// A hash of the request that a client chose this ID for, or 0 if there is none.
  ///
  /// The cluster rejects a request that has the ID of an earlier one but not its fingerprint.
  package let fingerprint: UInt64

  package init(high: UInt64, low: UInt64, fingerprint: UInt64 = 0) {
    self.high = high
    self.low = low
    self.fingerprint = fingerprint
  }

  /// Creates a random ID for a request whose retries all use the same expiry.
  package init(random: inout SplitMix64) {
    self.init(high: random.next() >> 1, low: random.next())
  }

  /// A copy of this ID that identifies a request regardless of its expiry.
  package var standalone: OneShotID {
    OneShotID(high: high | 1 << 63, low: low, fingerprint: fingerprint)
  }

  package var isStandalone: Bool { high >> 63 == 1 }
}

extension RequestIdentity: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let session = try input.read(UInt64.self)
    let first = try input.read(UInt64.self)
    let second = try input.read(UInt64.self)
    guard session == 0 else {
      guard first == 0 || second <= first else {
        throw .invalid("first incomplete sequence number")
      }
      self = .session(
        SessionID(session),
        SequenceNumber(first),
        firstIncomplete: SequenceNumber(second)
      )
      return
    }
    let expiry = try input.read(UInt64.self)
    var fingerprint: UInt64 = 0
    if !input.isEmpty, input[0] == RequestLayout.fingerprintTag {
      input = input.extracting(droppingFirst: 1)
      fingerprint = try input.read()
      guard fingerprint != 0 else { throw .invalid("request fingerprint") }
    }
    let id = OneShotID(high: first, low: second, fingerprint: fingerprint)
    self = .oneShot(id, expiry: ClusterTime(expiry))
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .session(let session, let sequence, let firstIncomplete):
      session.encode(into: &output)
      sequence.encode(into: &output)
      firstIncomplete.encode(into: &output)
    case .oneShot(let id, let expiry):
      output.append(littleEndian: UInt64(0))
      output.append(littleEndian: id.high)
      output.append(littleEndian: id.low)
      expiry.encode(into: &output)
      guard id.fingerprint != 0 else { return }
      output.append(RequestLayout.fingerprintTag)
      output.append(littleEndian: id.fingerprint)
    }
  }
}

/// A command paired with a request ID, which ensures that the command runs at most once even if it
/// is retried.
///
/// With a session:
///
///     offset  size  field
///     0       8     session           nonzero
///     8       8     sequence          starts at 1; 0 for an idempotent command
///     16      8     first incomplete  at most `sequence`; if that is 0, the top bit marks a
///                                     background renewal, and the others are ignored
///     24      ...   command
///
/// Without a session:
///
///     offset  size  field
///     0       8     0
///     8       16    id                random
///     24      8     expiry            cluster time in nanoseconds
///     32      0, 9  fingerprint       optional: the tag byte 95 and a nonzero 8-byte hash
///     32, 41  ...   command
///
/// If the connection is authenticated, the receiving node inserts the tag byte 96 and a
/// ``Credential`` before the command, so that the log records the sender. Nodes reject client
/// requests that already contain a credential.
package struct Request: Hashable, Sendable {
  /// The maximum request size in bytes: the largest value plus 64 KiB for other fields.
  package static let byteLimit = CommandLimits.valueByteCount + 64 << 10

  package let identity: RequestIdentity
  package let command: Command

  package init(_ identity: RequestIdentity, _ command: Command) {
    self.identity = identity
    self.command = command
  }
}

extension Request: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    guard input.count <= Self.byteLimit else {
      throw .tooLarge(field: "request", byteCount: UInt64(input.count), limit: Self.byteLimit)
    }
    identity = try RequestIdentity(decoding: &input)
    command = try Command(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    identity.encode(into: &output)
    command.encode(into: &output)
  }
}

/// Finds the parts of an encoded ``Request`` without decoding it.
@usableFromInline package enum RequestLayout {
  /// The size of a request ID that has a session.
  @inlinable package static var sessionIdentityByteCount: Int { 24 }
  /// The size of a request ID that has neither a session nor a fingerprint.
  @inlinable static var oneShotIdentityByteCount: Int { 32 }
  /// The combined size of the tag byte and the fingerprint.
  @inlinable static var fingerprintByteCount: Int { 9 }
  /// The tag byte that appears in place of the command kind when a fingerprint follows.
  @inlinable package static var fingerprintTag: UInt8 { 95 }
  /// The tag byte that appears in place of the command kind when a ``Credential`` follows.
  @inlinable package static var credentialTag: UInt8 { 96 }
  /// The combined size of the tag byte and the credential.
  @usableFromInline package static let credentialByteCount = 1 + Credential.byteCount

  /// Returns the size of the request ID, or `nil` if no bytes follow it.
  @inlinable @inline(__always)
  package static func identityByteCount(in request: borrowing Span<UInt8>) -> Int? {
    guard request.count > sessionIdentityByteCount else { return nil }
    // The first field is the session, which is nonzero if there is one.
    for offset in 0..<8 where request[offset] != 0 { return sessionIdentityByteCount }
    let end = oneShotIdentityByteCount
    guard request.count > end else { return nil }
    guard request[end] == fingerprintTag else { return end }
    return request.count > end + fingerprintByteCount ? end + fingerprintByteCount : nil
  }

  /// Returns the cluster time at which a request expires, or `nil` unless it has a one-shot ID.
  package static func expiry(of request: borrowing Span<UInt8>) -> UInt64? {
    guard identityByteCount(in: request) ?? 0 >= oneShotIdentityByteCount else { return nil }
    var input = request.extracting(droppingFirst: oneShotIdentityByteCount - 8)
    return try? input.read(UInt64.self)
  }

  /// Returns the offset of the command, or `nil` if the request is truncated.
  ///
  /// The command follows the request ID and the optional credential.
  @inlinable @inline(__always)
  package static func commandOffset(in request: borrowing Span<UInt8>) -> Int? {
    guard let offset = identityByteCount(in: request) else { return nil }
    guard request[offset] == credentialTag else { return offset }
    return request.count > offset + credentialByteCount ? offset + credentialByteCount : nil
  }
}

extension Request {
  /// Appends a client request with its credential inserted, ready to be forwarded or proposed.
  package static func append(
    _ request: borrowing Span<UInt8>,
    of credential: Credential,
    to output: inout [UInt8]
  ) {
    guard credential != .none, let offset = RequestLayout.identityByteCount(in: request) else {
      return output.append(contentsOf: request)
    }
    output.append(contentsOf: request.extracting(first: offset))
    output.append(RequestLayout.credentialTag)
    credential.encode(into: &output)
    output.append(contentsOf: request.extracting(droppingFirst: offset))
  }

  /// Returns the credential that a forwarding node added to a request, if any.
  package static func credential(in request: borrowing Span<UInt8>) -> Credential? {
    guard let offset = RequestLayout.identityByteCount(in: request),
      request[offset] == RequestLayout.credentialTag
    else {
      return nil
    }
    var input = request.extracting(droppingFirst: offset + 1)
    return try? Credential(decoding: &input)
  }
}

extension Operation {
  package var mayGrowStore: Bool {
    switch self {
    case .put, .enqueue: true
    // Appending nothing to an existing key renews its TTL.
    case .update(let update): update.change != .append([]) || update.options.condition != .present
    case .delete, .deleteRange, .get, .range, .unlock: false
    case .transaction(let transaction):
      transaction.then.contains(where: \.mayGrowStore)
        || transaction.otherwise.contains(where: \.mayGrowStore)
    }
  }
}

/// The payload of a log entry, consisting of a sequence of length-prefixed requests.
///
///     size  field
///     4     request length
///     ...   request
package enum RequestBatch {
  /// Appends an encoded request to a batch, inserting the client's credential.
  package static func append(
    _ request: borrowing Span<UInt8>,
    of credential: Credential,
    to batch: inout [UInt8]
  ) {
    let start = batch.count
    batch.append(littleEndian: UInt32(0))
    Request.append(request, of: credential, to: &batch)
    batch.overwrite(at: start, littleEndian: UInt32(batch.count - start - 4))
  }
}

package import RoostBase

/// What makes a request the same request when it is sent again.
package enum RequestIdentity: Hashable, Sendable {
  /// A place in a session; `firstIncomplete` says below which the client has every reply.
  ///
  /// Sequence 0 belongs to no place: only commands that do no harm when repeated may carry it.
  case session(SessionID, SequenceNumber, firstIncomplete: SequenceNumber)
  /// A request without a session: 128 random bits, void once cluster time is past `expiry`.
  case oneShot(OneShotID, expiry: ClusterTime)
}

/// 128 random bits that name one request without a session, mostly together with its expiry.
///
/// If the highest bit is set, the id names the request by itself: whoever does not know the expiry of the first copy sends
/// another with a later one, and it is still the same request. That costs a second place in the state's memory.
package struct OneShotID: Hashable, Sendable {
  package let high: UInt64
  package let low: UInt64

  package init(high: UInt64, low: UInt64) {
    self.high = high
    self.low = low
  }

  /// An id for a request whose copies all have the same expiry.
  package init(random: inout SplitMix64) {
    self.init(high: random.next() >> 1, low: random.next())
  }

  /// The same bits, but as the whole name of a request.
  package var standalone: OneShotID { OneShotID(high: high | 1 << 63, low: low) }

  package var isStandalone: Bool { high >> 63 == 1 }
}

extension RequestIdentity: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let session = try input.read(UInt64.self)
    let first = try input.read(UInt64.self)
    let second = try input.read(UInt64.self)
    guard session == 0 else {
      guard first == 0 || second <= first else { throw .invalid("first incomplete sequence") }
      self = .session(
        SessionID(session),
        SequenceNumber(first),
        firstIncomplete: SequenceNumber(second)
      )
      return
    }
    let expiry = try input.read(UInt64.self)
    self = .oneShot(OneShotID(high: first, low: second), expiry: ClusterTime(expiry))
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
    }
  }
}

/// One attempt to run `command` at most once, however often it has to be sent.
///
/// Under a session:
///
///     offset  size  field
///     0       8     session           not 0
///     8       8     sequence          from 1; 0 for a command that may be repeated freely
///     16      8     first incomplete  not above the sequence, unless that is 0
///     24      ...   command
///
/// Without one:
///
///     offset  size  field
///     0       8     0
///     8       16    id                random
///     24      8     expiry            cluster time, nanoseconds
///     32      ...   command
///
/// In the log a request says who sent it, if its connection has shown that: before the command stand a byte 96 and a
/// ``Credential``. The node that takes it from the client puts them there, and takes no request that has them already.
package struct Request: Hashable, Sendable {
  /// The longest request: one largest value and room for what goes with it.
  package static let byteLimit = CommandLimits.valueByteCount + 64 << 10
  /// Stands before a ``Credential``, where else the kind of the command is.
  package static let credentialMark: UInt8 = 96
  /// What the mark and the credential add to a request.
  package static let credentialByteCount = 1 + Credential.byteCount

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
      throw .tooLarge(what: "request", byteCount: UInt64(input.count), limit: Self.byteLimit)
    }
    identity = try RequestIdentity(decoding: &input)
    command = try Command(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    identity.encode(into: &output)
    command.encode(into: &output)
  }
}

extension Request {
  /// How long the identity at the front of a request is, if there is a command behind it.
  @inlinable
  package static func identityByteCount(in request: borrowing Span<UInt8>) -> Int? {
    guard request.count > 24 else { return nil }
    for place in 0..<8 where request[place] != 0 { return 24 }
    return request.count > 32 ? 32 : nil
  }

  /// Appends a client's request with what its connection has shown, as members and the log get it.
  package static func append(
    _ request: borrowing Span<UInt8>,
    of credential: Credential,
    to output: inout [UInt8]
  ) {
    guard credential != .none, let place = identityByteCount(in: request) else {
      return output.append(contentsOf: request)
    }
    output.append(contentsOf: request.extracting(first: place))
    output.append(credentialMark)
    credential.encode(into: &output)
    output.append(contentsOf: request.extracting(droppingFirst: place))
  }

  /// Returns the credential that a forwarding node added to a request, if any.
  package static func credential(in request: borrowing Span<UInt8>) -> Credential? {
    guard let offset = identityByteCount(in: request), request[offset] == credentialMark else {
      return nil
    }
    var input = request.extracting(droppingFirst: offset + 1)
    return try? Credential(decoding: &input)
  }

  /// Where the command begins, behind the credential; nil: there is none.
  @inlinable
  package static func commandOffset(in request: borrowing Span<UInt8>) -> Int? {
    guard let place = identityByteCount(in: request) else { return nil }
    guard request[place] == credentialMark else { return place }
    return request.count > place + credentialByteCount ? place + credentialByteCount : nil
  }
}

/// The payload of a log entry: requests one after another, each behind its length.
///
///     size  field
///     4     length of the request
///     ...   request
package enum RequestBatch {
  /// Appends a client's request to a batch, with what its connection has shown.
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

  /// Appends a request's bytes, unchanged, to a batch.
  package static func append(_ request: borrowing Span<UInt8>, to batch: inout [UInt8]) {
    batch.append(littleEndian: UInt32(request.count))
    batch.append(contentsOf: request)
  }

  /// Appends a request to a batch.
  package static func append(_ request: Request, to batch: inout [UInt8]) {
    let start = batch.count
    batch.append(littleEndian: UInt32(0))
    request.encode(into: &batch)
    batch.overwrite(at: start, littleEndian: UInt32(batch.count - start - 4))
  }
}

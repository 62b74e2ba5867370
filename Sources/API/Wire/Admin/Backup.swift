package import RoostBase

/// A request to start, continue, or finish a backup, sent as the body of a backup frame.
///
///     offset  size  field
///     0       1     kind     1 begin, 2 next part, 3 end, 4 begin locally
///     1       8     backup   the ID assigned by the node (kinds 2 and 3)
///     9       8     offset   number of bytes that the client has received (kind 2 only)
///
/// The client pulls one part at a time, so data doesn't queue up on the node when a client is slow.
/// A request for a part can be retried.
package enum BackupRequest: Hashable, Sendable {
  case begin
  /// Begins a backup of the entries that the node has applied, without contacting a quorum.
  case beginLocal
  case part(of: UInt64, from: UInt64)
  case end(UInt64)
}

/// The reply to a ``BackupRequest``.
///
///     offset  size  field
///     0       2     code     0 on success; otherwise the reply is a `Failure`
///     2       1     kind     same as in the request, or 1 for request kind 4
///     3       ...   body     kind 1: `BackupStart`
///                            kind 2: offset (8), last-part flag (1), data (4+n)
package enum BackupReply: Hashable, Sendable {
  case failure(Failure)
  case started(BackupStart)
  case part(from: UInt64, isLast: Bool, bytes: [UInt8])
  case ended
}

/// Metadata about a newly started backup.
///
///     size  field
///     8     backup      an ID that is valid until the backup ends
///     8     revision    the store revision being backed up
///     8     bytes       total size of keys and values; the backup file is slightly larger
package struct BackupStart: Hashable, Sendable {
  package let id: UInt64
  package let revision: Revision
  package let contentByteCount: UInt64

  package init(id: UInt64, revision: Revision, contentByteCount: UInt64) {
    self.id = id
    self.revision = revision
    self.contentByteCount = contentByteCount
  }
}

extension BackupRequest: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    switch try input.read(UInt8.self) {
    case 1: self = .begin
    case 2: self = .part(of: try input.read(), from: try input.read())
    case 3: self = .end(try input.read())
    case 4: self = .beginLocal
    default: throw .invalid("backup request kind")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .begin: output.append(1)
    case .beginLocal: output.append(4)
    case .part(let id, let offset):
      output.append(2)
      output.append(littleEndian: id)
      output.append(littleEndian: offset)
    case .end(let id):
      output.append(3)
      output.append(littleEndian: id)
    }
  }
}

extension BackupReply: WireCodable {
  /// The maximum size of one backup part, in bytes.
  package static let maxPartSize = 4 << 20

  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    var lookahead = input.extracting(...)
    guard try lookahead.read(UInt16.self) == 0 else {
      self = .failure(try Failure(decoding: &input))
      return
    }
    input = lookahead
    switch try input.read(UInt8.self) {
    case 1:
      self = .started(
        BackupStart(
          id: try input.read(),
          revision: try Revision(decoding: &input),
          contentByteCount: try input.read()
        )
      )
    case 2:
      let offset = try input.read(UInt64.self)
      let isLast = try input.readFlag("last part")
      let bytes = try input.readPrefixedBytes("backup part", limit: Self.maxPartSize)
      self = .part(from: offset, isLast: isLast, bytes: bytes)
    case 3: self = .ended
    default: throw .invalid("backup reply kind")
    }
  }

  package func encode(into output: inout [UInt8]) {
    if case .failure(let failure) = self { return failure.encode(into: &output) }
    output.append(littleEndian: UInt16(0))
    switch self {
    case .failure: break
    case .started(let start):
      output.append(1)
      output.append(littleEndian: start.id)
      start.revision.encode(into: &output)
      output.append(littleEndian: start.contentByteCount)
    case .part(let offset, let isLast, let bytes):
      output.append(2)
      output.append(littleEndian: offset)
      output.append(isLast ? 1 : 0)
      output.append(prefixed: bytes)
    case .ended: output.append(3)
    }
  }
}

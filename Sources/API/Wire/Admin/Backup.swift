package import RoostBase

/// What a client asks that takes a backup: the body of a backup frame.
///
///     offset  size  field
///     0       1     kind     1 begin, 2 next part, 3 end
///     1       8     backup   as the node has named it; not for kind 1
///     9       8     offset   how many bytes the client has; for kind 2 alone
///
/// A client asks for one part after another, so a slow one costs the node nothing. The same part may be asked for again.
package enum BackupRequest: Hashable, Sendable {
  case begin
  case part(of: UInt64, from: UInt64)
  case end(UInt64)
}

/// The answer to it.
///
///     offset  size  field
///     0       2     code     0: as asked for; else a failure, as in `Failure`
///     2       1     kind     of the request
///     3       ...   body     of kind 1: `BackupStart`; of kind 2: offset 8, 1 if it is the last part, bytes 4+n
package enum BackupReply: Hashable, Sendable {
  case failure(Failure)
  case begun(BackupStart)
  case part(from: UInt64, isLast: Bool, bytes: [UInt8])
  case ended
}

/// What a backup that has begun is of.
///
///     size  field
///     8     backup      its name for as long as it is under way
///     8     revision    of the store
///     8     bytes       of keys and values; the file is a little longer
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
    default: throw .invalid("backup request kind")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .begin: output.append(1)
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
  /// The longest part of a backup's file.
  package static let partLimit = 4 << 20

  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    var code = input.extracting(...)
    guard try code.read(UInt16.self) == 0 else {
      self = .failure(try Failure(decoding: &input))
      return
    }
    input = code
    switch try input.read(UInt8.self) {
    case 1:
      self = .begun(
        BackupStart(
          id: try input.read(),
          revision: try Revision(decoding: &input),
          contentByteCount: try input.read()
        )
      )
    case 2:
      let offset = try input.read(UInt64.self)
      let isLast = try input.readFlag("last part")
      let bytes = try input.readPrefixedBytes("part of a backup", limit: Self.partLimit)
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
    case .begun(let start):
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

public import RoostBase

/// Writes parts of a ``Reply`` in place, so that the store needn't copy its records into one.
///
/// Each `begin` method appends a reply's fields through its revision, and the caller appends the
/// rest. A `start` parameter is the offset of a reply in `output`.
@usableFromInline
package enum ReplyWriter {
  @inlinable
  package static func beginDeleted(revision: Revision, in output: inout [UInt8]) {
    begin(.deleted, revision: revision, in: &output)
  }

  @inlinable
  package static func beginValue(revision: Revision, in output: inout [UInt8]) {
    begin(.value, revision: revision, in: &output)
  }

  @inlinable
  package static func beginPage(revision: Revision, in output: inout [UInt8]) {
    begin(.page, revision: revision, in: &output)
  }

  /// Replaces a page's key count.
  package static func setCount(_ count: Int, ofPageAt start: Int, in output: inout [UInt8]) {
    output.overwrite(at: start + 11, littleEndian: UInt64(count))
  }

  /// Appends the fields that precede a transaction's results, for `finishTransaction` to fill in.
  @inlinable
  package static func reserveTransaction(in output: inout [UInt8]) {
    begin(.transaction, revision: .zero, in: &output)
    output.append(0)
    output.append(littleEndian: UInt16(0))
  }

  @inlinable
  package static func finishTransaction(
    at start: Int,
    revision: Revision,
    succeeded: Bool,
    resultCount: Int,
    in output: inout [UInt8]
  ) {
    output.overwrite(at: start + 3, littleEndian: revision.rawValue)
    output[start + 11] = succeeded ? 1 : 0
    output.overwrite(at: start + 12, littleEndian: UInt16(resultCount))
  }

  /// Returns whether a reply is that of a transaction whose comparisons failed.
  package static func isFailedTransaction(at start: Int, in output: [UInt8]) -> Bool {
    output[start...].starts(with: [0, 0, ReplyKind.transaction.rawValue])
      && output[start + 11] & 1 == 0
  }

  /// Adds a result to a finished transaction whose other results end where `range` does.
  package static func addResult(_ result: Reply, to range: Range<Int>, in output: inout [UInt8]) {
    let count = UInt16(output[range.lowerBound + 12]) | UInt16(output[range.lowerBound + 13]) << 8
    output.overwrite(at: range.lowerBound + 12, littleEndian: count + 1)
    var bytes: [UInt8] = []
    result.encodePrefixed(into: &bytes)
    output.insert(contentsOf: bytes, at: range.upperBound)
  }

  /// Marks a finished transaction as being followed by `count` superseded versions.
  package static func beginSuperseded(_ count: UInt32, at start: Int, in output: inout [UInt8]) {
    output[start + 11] |= 2
    output.append(littleEndian: count)
  }

  /// Fills in a list of changes that was encoded as empty before its items were appended.
  package static func finishChanges(
    at start: Int,
    nextOffset: UInt64,
    count: UInt32,
    in output: inout [UInt8]
  ) {
    output.overwrite(at: start + 3, littleEndian: nextOffset)
    output.overwrite(at: start + 11, littleEndian: count)
  }

  /// Appends the outcome of a request whose encoded reply was cached.
  package static func appendOutcome(of reply: [UInt8], to output: inout [UInt8]) {
    if reply == Reply.failure(Failure(.requestAborted)).encoded() {
      Reply.outcome(.aborted).encode(into: &output)
    } else if reply.starts(with: [0, 0, ReplyKind.lock.rawValue, 0]) {
      // The reply is a success of kind `lock` with the state `waiting`.
      Reply.outcome(.waiting).encode(into: &output)
    } else {
      output.append(contentsOf: [0, 0, ReplyKind.outcome.rawValue, 0])
      output.append(prefixed: reply)
    }
  }

  @inlinable
  static func begin(_ kind: ReplyKind, revision: Revision, in output: inout [UInt8]) {
    let start = output.appendZeros(11)
    output[start + 2] = kind.rawValue
    output.overwrite(at: start + 3, littleEndian: revision.rawValue)
  }
}

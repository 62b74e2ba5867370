package import RoostBase

/// The state of the keys at one step of a transaction.
///
/// This is the state at ``revision``, except for the first ``changeCount`` keys that the next
/// revision changed. Those have their versions from the next revision.
package struct ReadPoint: Hashable, Sendable {
  package let revision: Revision
  package let changeCount: UInt64

  package init(revision: Revision, changeCount: UInt64 = 0) {
    self.revision = revision
    self.changeCount = changeCount
  }
}

/// The result of an operation whose entries didn't fit in its transaction's reply (kind 15).
///
/// Use a ``DeferredReader`` to read the entries from the history.
///
///     size  field
///     8     revision
///     8     change count
///     4     first superseded version
///     ...   summary    a `Reply`
package struct DeferredReply: Hashable, Sendable {
  /// The state that the operation saw, before any changes of its own.
  package let point: ReadPoint
  /// The index of the first superseded version that can apply, which may be past the last one.
  package let firstSuperseded: UInt32
  /// The operation's reply without its entries.
  package let summary: Reply

  package init(point: ReadPoint, firstSuperseded: UInt32 = 0, summary: Reply) {
    self.point = point
    self.firstSuperseded = firstSuperseded
    self.summary = summary
  }

  /// Appends everything that precedes the summary in an encoded reply.
  package static func begin(at point: ReadPoint, firstSuperseded: UInt32, in output: inout [UInt8])
  {
    output += [0, 0, ReplyKind.deferred.rawValue]
    appendFields(point, firstSuperseded, to: &output)
  }

  init(decoding input: inout Span<UInt8>, depth: Int) throws(WireError) {
    point = ReadPoint(revision: try Revision(decoding: &input), changeCount: try input.read())
    firstSuperseded = try input.read()
    summary = try Reply(decoding: &input, depth: depth)
  }

  func encode(into output: inout [UInt8]) {
    Self.appendFields(point, firstSuperseded, to: &output)
    summary.encode(into: &output)
  }

  private static func appendFields(_ point: ReadPoint, _ first: UInt32, to output: inout [UInt8]) {
    point.revision.encode(into: &output)
    output.append(littleEndian: point.changeCount)
    output.append(littleEndian: first)
  }
}

/// A version of a key that a transaction wrote before a deferred result and replaced after it.
///
/// The history keeps one version of a key per revision, so the reply carries the others.
///
///     size  field
///     8     change index
///     ...   entry    a `KeyValue`
package struct SupersededVersion: Hashable, Sendable {
  /// The number of keys that the transaction had changed before it first changed this one.
  package let changeIndex: UInt64
  /// The version, whose version number is 0 if it is a deletion.
  package let entry: KeyValue

  package init(changeIndex: UInt64, entry: KeyValue) {
    self.changeIndex = changeIndex
    self.entry = entry
  }
}

extension SupersededVersion: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    changeIndex = try input.read()
    entry = try KeyValue(decoding: &input)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: changeIndex)
    entry.encode(into: &output)
  }
}

extension Reply {
  /// The reply itself, or its summary if it is deferred.
  package var summary: Reply {
    if case .deferred(let deferred) = self { deferred.summary } else { self }
  }

  /// Whether the operation that produced this reply changed a key or released a lock.
  package var hasEffect: Bool {
    switch summary {
    case .written, .released: true
    case .deleted(let deleted): deleted.count > 0
    case .transaction(let transaction): transaction.results.contains(where: \.hasEffect)
    default: false
    }
  }

  /// Whether this reply, or any reply nested in it, is deferred.
  package var hasDeferredResults: Bool {
    switch self {
    case .deferred: true
    case .transaction(let transaction): transaction.results.contains(where: \.hasDeferredResults)
    default: false
    }
  }
}

package import RoostBase

/// A request to watch a key range for changes.
///
///     size  field
///     8     watch     a client-assigned ID, unique among the connection's active watches
///     1     flags     bit 0: exclude puts; bit 1: exclude deletes; bit 2: include previous values;
///                     bit 3: newest change only; bit 4: send progress notifications;
///                     bit 5: wait for a start revision that the cluster hasn't reached
///     ...   range
///     8     start     the first revision to report, or 0 for future changes only
package struct WatchRequest: Hashable, Sendable {
  package let watch: UInt64
  package let range: KeyRange
  package let start: Revision
  package var excludesPuts = false
  package var excludesDeletes = false
  package var wantsPrevious = false
  /// Whether undelivered changes to the same key are coalesced into the latest one.
  package var newestOnly = false
  /// Whether to send progress notifications while the watch is idle.
  package var wantsProgress = false
  /// Whether `start` may be beyond the cluster's next revision, as etcd allows.
  ///
  /// Such a revision usually comes from another cluster, so waiting for it would skip changes.
  package var allowsFutureStart = false

  package init(watch: UInt64, range: KeyRange, start: Revision = .zero) {
    self.watch = watch
    self.range = range
    self.start = start
  }
}

extension WatchRequest: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    watch = try input.read()
    let flags = try input.read(UInt8.self)
    guard flags < 64 else { throw .invalid("watch flags") }
    range = try KeyRange(decoding: &input)
    start = try Revision(decoding: &input)
    excludesPuts = flags & 1 != 0
    excludesDeletes = flags & 2 != 0
    wantsPrevious = flags & 4 != 0
    newestOnly = flags & 8 != 0
    wantsProgress = flags & 16 != 0
    allowsFutureStart = flags & 32 != 0
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: watch)
    let flags: UInt8 =
      (excludesPuts ? 1 : 0) | (excludesDeletes ? 2 : 0) | (wantsPrevious ? 4 : 0)
      | (newestOnly ? 8 : 0) | (wantsProgress ? 16 : 0) | (allowsFutureStart ? 32 : 0)
    output.append(flags)
    range.encode(into: &output)
    start.encode(into: &output)
  }
}

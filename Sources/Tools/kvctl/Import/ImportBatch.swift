import RoostBase
import RoostClient
import RoostWire

/// The keys of consecutive input lines, which are written in one transaction.
struct ImportBatch: Sendable {
  /// The number of lines that created, changed, or matched a key.
  struct Counts: Sendable {
    var new = 0
    var changed = 0
    var unchanged = 0

    var total: Int { new + changed + unchanged }
  }

  /// The maximum number of keys, which is small enough for a node to apply in one step.
  static let maxEntryCount = 500
  /// The maximum size of the keys and values, unless the batch has a single key.
  ///
  /// The largest key and value together fit in a request, so every batch does.
  static let maxByteCount = 256 << 10

  private(set) var entries: [(key: [UInt8], value: [UInt8])] = []
  private(set) var byteCount = 0
  /// The checksums of the keys, for finding batches that may have a key in common.
  private(set) var keyChecksums: [UInt32] = []
  private(set) var lines: ClosedRange<Int>

  /// Creates an empty batch that begins at the given line.
  init(firstLine: Int) { lines = firstLine...firstLine }

  var isFull: Bool { entries.count == Self.maxEntryCount || byteCount >= Self.maxByteCount }

  func hasCapacity(forByteCount count: Int) -> Bool {
    entries.isEmpty || byteCount + count <= Self.maxByteCount
  }

  mutating func add(_ key: [UInt8], _ value: [UInt8], line: Int) {
    entries.append((key, value))
    byteCount += key.count + value.count
    keyChecksums.append(CRC32C(of: key.span).value)
    lines = lines.lowerBound...line
  }

  /// Writes the keys whose values differ from the stored ones.
  ///
  /// - Parameters:
  ///   - cluster: The destination.
  ///   - expectsNewKeys: Whether to first try to create all keys, which saves reading them.
  /// - Returns: The effect of the lines.
  /// - Throws: `RoostError`, in which case either all keys or none were written.
  func store(in cluster: ClusterClient, expectsNewKeys: Bool) async throws -> Counts {
    if expectsNewKeys, try await createAll(in: cluster) { return Counts(new: entries.count) }
    let keys = entries.map(\.key)
    let storedValues = try await Self.read(keys[...], from: cluster)
    var written: [[UInt8]: [UInt8]] = [:]
    var counts = Counts()
    var puts: [Operation] = []
    for ((key, value), storedValue) in zip(entries, storedValues) {
      let previous = written[key] ?? storedValue
      guard previous != value else {
        counts.unchanged += 1
        continue
      }
      if previous == nil { counts.new += 1 } else { counts.changed += 1 }
      written[key] = value
      puts.append(.put(Put(key: key, value: value)))
    }
    if !puts.isEmpty { _ = try await cluster.transact(TransactionOperation(then: puts)) }
    return counts
  }

  /// Creates all keys, or changes nothing and returns `false` if any of them may exist.
  private func createAll(in cluster: ClusterClient) async throws -> Bool {
    let options = WriteOptions(condition: .absent)
    let puts = entries.map { Operation.put(Put(key: $0.key, value: $0.value, options: options)) }
    do {
      _ = try await cluster.transact(TransactionOperation(then: puts))
      return true
    } catch let error as RoostError where [.conditionFailed, .fenced].contains(error.code) {
      // A key under a fenced prefix can't be written, but it can be skipped if it is unchanged.
      return false
    }
  }

  /// Returns the value of each key, splitting the request if the values don't fit in one reply.
  private static func read(
    _ keys: ArraySlice<[UInt8]>,
    from cluster: ClusterClient
  ) async throws -> [[UInt8]?] {
    let transaction = TransactionOperation(then: keys.map { .get(Get(key: $0)) })
    do {
      return try await cluster.transactOrQuery(transaction).results.map { result in
        if case .value(_, let entry) = result { entry?.value } else { nil }
      }
    } catch let error as RoostError where error.code == .tooLarge && keys.count > 1 {
      let middle = keys.startIndex + keys.count / 2
      let first = try await read(keys[..<middle], from: cluster)
      return first + (try await read(keys[middle...], from: cluster))
    }
  }
}

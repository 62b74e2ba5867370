import RoostWire

/// The check that no put in a transaction overlaps another write that can run with it.
///
/// The keys of all puts are sorted once. Each operation's writes then become a bit set over those
/// keys, so nesting doesn't multiply the number of key comparisons.
struct DuplicateKeyCheck {
  /// The positions in ``keys`` that a group of operations puts and deletes.
  private struct Writes {
    var puts: [UInt64]
    var deletions: [UInt64]

    init(wordCount: Int) {
      puts = [UInt64](repeating: 0, count: wordCount)
      deletions = puts
    }

    func conflicts(with other: Writes) -> Bool {
      puts.indices.contains { index in
        puts[index] & (other.puts[index] | other.deletions[index]) != 0
          || deletions[index] & other.puts[index] != 0
      }
    }

    mutating func formUnion(_ other: Writes) {
      for index in puts.indices {
        puts[index] |= other.puts[index]
        deletions[index] |= other.deletions[index]
      }
    }
  }

  /// The keys of all puts, in order.
  private var keys: [[UInt8]] = []
  private var writeCount = 0

  /// Throws an error if a put overlaps another write in the same branch.
  static func run(on request: TxnRequest) throws(EtcdError) {
    var check = DuplicateKeyCheck()
    check.collectKeys(of: request)
    guard check.writeCount > 1, !check.keys.isEmpty else { return }
    check.keys.sort { $0.compare(to: $1) < 0 }
    _ = try check.writes(of: request)
  }

  private mutating func collectKeys(of request: TxnRequest) {
    for operation in request.success + request.failure {
      switch operation {
      case .range: break
      case .put(let put):
        keys.append(put.key)
        writeCount += 1
      case .delete: writeCount += 1
      case .transaction(let nested): collectKeys(of: nested)
      }
    }
  }

  private var wordCount: Int { keys.count / 64 + 1 }

  private func writes(of request: TxnRequest) throws(EtcdError) -> Writes {
    // Only one branch runs, so both may write the same key.
    var result = try writes(of: request.success)
    result.formUnion(try writes(of: request.failure))
    return result
  }

  private func writes(of operations: [EtcdOperation]) throws(EtcdError) -> Writes {
    var result = Writes(wordCount: wordCount)
    for operation in operations {
      var added = Writes(wordCount: wordCount)
      switch operation {
      case .range: continue
      case .put(let put):
        let index = position(of: put.key)
        Self.insert(index..<(index + 1), into: &added.puts)
      case .delete(let delete):
        guard let range = try delete.keys.range else { continue }
        let end = range.end.map { position(of: $0) } ?? keys.count
        Self.insert(position(of: range.start)..<end, into: &added.deletions)
      case .transaction(let nested): added = try writes(of: nested)
      }
      guard !result.conflicts(with: added) else { throw .duplicateKey }
      result.formUnion(added)
    }
    return result
  }

  /// Returns the index of the first element of ``keys`` that isn't less than `key`.
  private func position(of key: [UInt8]) -> Int {
    var (low, high) = (0, keys.count)
    while low < high {
      let middle = (low + high) / 2
      if keys[middle].compare(to: key) < 0 { low = middle + 1 } else { high = middle }
    }
    return low
  }

  private static func insert(_ positions: Range<Int>, into words: inout [UInt64]) {
    var start = positions.lowerBound
    while start < positions.upperBound {
      let count = min(64 - start % 64, positions.upperBound - start)
      words[start / 64] |= (UInt64.max >> (64 - count)) << (start % 64)
      start += count
    }
  }
}

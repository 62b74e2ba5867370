/// A resumable derivation of a 32-byte key from a password, with PBKDF2-HMAC-SHA256 (RFC 8018).
package struct PBKDF2: Sendable {
  /// The cost of one iteration, in the units of a ``WorkBudget``.
  private static let iterationCost = 768

  /// The states of HMAC's two hashes after they have consumed the padded password.
  private let innerState: InlineArray<8, UInt32>
  private let outerState: InlineArray<8, UInt32>
  /// The output of the latest iteration, and the exclusive or of all outputs.
  private var digest: InlineArray<8, UInt32>
  private var sum: InlineArray<8, UInt32>
  private var remainingCount: Int

  package init(password: [UInt8], salt: [UInt8], iterationCount: Int) {
    precondition(iterationCount > 0, "a derivation needs at least one iteration")
    var key = password.count > 64 ? SHA256.hash(password[...]) : password
    key += repeatElement(0, count: 64 - key.count)
    let innerKey = key.map { $0 ^ 0x36 }
    let outerKey = key.map { $0 ^ 0x5C }
    var inner = SHA256()
    var outer = SHA256()
    inner.update(with: innerKey.span)
    outer.update(with: outerKey.span)
    innerState = inner.state
    outerState = outer.state
    let first = SHA256.hash((outerKey + SHA256.hash((innerKey + salt + [0, 0, 0, 1])[...]))[...])
    digest = InlineArray { word in first[(4 * word)...].prefix(4).reduce(0) { $0 << 8 | UInt32($1) }
    }
    sum = digest
    remainingCount = iterationCount - 1
  }

  /// Runs iterations until the budget is exhausted, and returns the key once all have run.
  package mutating func advance(_ budget: inout WorkBudget) -> [UInt8]? {
    while remainingCount > 0 {
      guard !budget.isExhausted else { return nil }
      budget.spent += Self.iterationCost
      digest = Self.hash(Self.hash(digest, after: innerState), after: outerState)
      for index in 0..<8 { sum[index] ^= digest[index] }
      remainingCount -= 1
    }
    var key: [UInt8] = []
    for index in 0..<8 { key.append(littleEndian: sum[index].byteSwapped) }
    return key
  }

  /// Completes a hash that has consumed one block, with a digest as the rest of the message.
  private static func hash(
    _ digest: InlineArray<8, UInt32>,
    after start: InlineArray<8, UInt32>
  ) -> InlineArray<8, UInt32> {
    var words = InlineArray<64, UInt32>(repeating: 0)
    var state = start
    for index in 0..<8 { words[index] = digest[index] }
    // The padding is a set bit, followed by zeros and the message's length in bits.
    words[8] = 0x8000_0000
    words[15] = 8 * (64 + 32)
    SHA256.compress(&words, into: &state)
    return state
  }
}

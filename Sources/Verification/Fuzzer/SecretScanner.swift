import RoostBase

/// Searches the bytes sent on one connection for the secrets of other users.
struct SecretScanner {
  private var patterns: [(owner: FuzzUser, bytes: [UInt8])] = []
  private var isFirstByte = [Bool](repeating: false, count: 256)
  /// The end of the previous input, in case a secret spans two sends.
  private var tail: [UInt8] = []

  init(recipient: FuzzUser) {
    for owner in FuzzUser.ordinary where owner != recipient.dataOwner {
      let secret = owner.secret
      patterns.append((owner, secret))
      // The Base64 encoding depends on the secret's offset modulo 3.
      for offset in 0..<3 {
        patterns.append((owner, Array(Base64.encode(Array(secret[offset..<offset + 12])).utf8)))
      }
    }
    for pattern in patterns { isFirstByte[Int(pattern.bytes[0])] = true }
  }

  /// Returns the owner of the first secret in `input` and the bytes around it, if there is one.
  mutating func scan(_ input: [UInt8]) -> (owner: FuzzUser, context: String)? {
    let bytes = tail + input
    tail = bytes.suffix(15)
    for index in bytes.indices where isFirstByte[Int(bytes[index])] {
      for (owner, pattern) in patterns
      where pattern[0] == bytes[index] && bytes[index...].starts(with: pattern) {
        return (owner, String(decoding: bytes[max(index - 80, 0)...].prefix(120), as: UTF8.self))
      }
    }
    return nil
  }
}

package import RoostBase

/// The parameters that turn a user's password into a token.
///
/// The token is PBKDF2-HMAC-SHA256 of the password, salted with ``bytes`` and the user's name, in
/// hexadecimal. The cluster stores only its ``Credential``, as for any other token, so testing a
/// guess against the log or a snapshot takes a whole derivation. Nodes never reveal the salt, so a
/// client can test a guess only by logging in.
///
///     size  field
///     16    random bytes
///     4     iteration count, from 1 to 2^24
package struct PasswordSalt: Hashable, Sendable {
  package static let byteCount = 16
  /// The iteration count for new passwords, as OWASP recommends.
  package static let defaultIterationCount: UInt32 = 600_000
  /// The maximum size of a password.
  package static let maxPasswordByteCount = 256
  /// The label of the token that a password derives.
  package static let tokenLabel = Array("password".utf8)
  private static let iterationCounts: ClosedRange<UInt32> = 1...(1 << 24)

  private let bytes: [UInt8]
  private let iterationCount: UInt32

  package init(_ bytes: [UInt8], iterationCount: UInt32 = defaultIterationCount) {
    precondition(
      bytes.count == Self.byteCount && Self.iterationCounts.contains(iterationCount),
      "invalid password salt"
    )
    self.bytes = bytes
    self.iterationCount = iterationCount
  }
}

extension PasswordSalt: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    bytes = try input.readBytes(Self.byteCount)
    iterationCount = try input.read()
    guard Self.iterationCounts.contains(iterationCount) else { throw .invalid("iteration count") }
  }

  package func encode(into output: inout [UInt8]) {
    output += bytes
    output.append(littleEndian: iterationCount)
  }
}

/// A resumable computation of the token for a password.
package struct PasswordDerivation: Sendable {
  private var key: PBKDF2

  fileprivate init(_ key: PBKDF2) { self.key = key }

  /// Works until the budget is exhausted, and returns the token once it is complete.
  package mutating func advance(_ budget: inout WorkBudget) -> [UInt8]? {
    key.advance(&budget)?.flatMap { String(hexadecimal: $0).utf8 }
  }
}

extension PasswordSalt {
  /// Starts to derive the token for a user's password.
  package func derivation(user: [UInt8], password: [UInt8]) -> PasswordDerivation {
    PasswordDerivation(
      PBKDF2(password: password, salt: bytes + user, iterationCount: Int(iterationCount))
    )
  }

  /// Returns the change that makes `password` the user's password, which takes a while to compute.
  package func change(settingPassword password: [UInt8], of user: [UInt8]) -> UserChange {
    var derivation = derivation(user: user, password: password)
    var budget = WorkBudget.unlimited
    guard let token = derivation.advance(&budget) else {
      preconditionFailure("an unlimited budget ran out")
    }
    return .setPassword(user: user, self, Credential(token: token.span))
  }
}

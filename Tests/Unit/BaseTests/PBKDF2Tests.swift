import RoostBase
import Testing

@Suite struct PBKDF2Tests {
  /// The keys are those of OpenSSL, which hashes a password over 64 bytes first.
  @Test(arguments: [
    (8, 1, "22b0c8e29341f1f786e8aa3b7df2587a808cac4d95c47b1ae717aad5a7adbcd4"),
    (64, 2, "da45f9b3e39e006a52e97a707dfbc480b65073637b7289176bf8f8f00628b83c"),
    (65, 100, "4564d2d37b1d3b6c7fb921782cb1bcab00673a0b3c663ce0954bfc3111113d8e"),
  ])
  func derivesStandardKeyInSlices(passwordLength: Int, iterationCount: Int, expected: String) {
    var derivation = PBKDF2(
      password: Array(repeating: UInt8(ascii: "p"), count: passwordLength),
      salt: Array("salt".utf8),
      iterationCount: iterationCount
    )
    var key: [UInt8]?
    var sliceCount = 0
    while key == nil {
      var budget = WorkBudget(limit: 1)
      key = derivation.advance(&budget)
      sliceCount += 1
    }
    #expect(key?.map { String(hexadecimal: $0) }.joined() == expected)
    #expect(sliceCount == max(iterationCount - 1, 1))
  }
}

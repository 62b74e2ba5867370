/// The encoded pages of a list that can't be read twice, because it has no revision.
struct CollectedList: Sendable {
  static let byteLimit = 32 << 20

  private var pages: [[UInt8]] = []
  private(set) var byteCount = 0

  mutating func append(_ encode: (inout [UInt8]) -> Void) throws(EtcdError) {
    var page: [UInt8] = []
    encode(&page)
    pages.append(page)
    byteCount += page.count
    guard byteCount <= Self.byteLimit else { throw .listTooLarge }
  }

  /// Sends the list after the fields that `encodeStart` writes, and completes the call.
  func respond(_ scope: inout EtcdScope, _ encodeStart: (inout [UInt8]) -> Void) {
    guard byteCount > 64 << 10 else {
      return scope.respond { output in
        encodeStart(&output)
        for page in pages { output += page }
      }
    }
    var start: [UInt8] = []
    encodeStart(&start)
    scope.send(chunks: [start] + pages)
    scope.end()
  }
}

/// A script's optional first line, such as `#!lua flags=no-writes`.
struct ScriptHeader: Sendable {
  /// The flags that concern replicas, eviction, and Redis Cluster, which have no effect in Roost.
  private static let ignoredFlags = [
    "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys",
  ]
  private static let maxByteCount = 256

  /// The length of the line, without its newline.
  let byteCount: Int
  private(set) var isReadOnly = false

  /// Parses the header, or returns `nil` if `source` has none.
  init?(_ source: [UInt8]) throws(CommandInterruption) {
    guard source.starts(with: "#!".utf8) else { return nil }
    guard let end = source.prefix(Self.maxByteCount).firstIndex(of: UInt8(ascii: "\n")) else {
      throw .failure("ERR Invalid script shebang")
    }
    byteCount = end
    let words = String(decoding: source[..<end], as: UTF8.self).split(
      whereSeparator: \.isWhitespace
    )
    guard words.first == "#!lua" else {
      throw .failure("ERR Unexpected engine in script shebang: \(words.first ?? "")")
    }
    for option in words.dropFirst() {
      guard option.hasPrefix("flags=") else {
        throw .failure("ERR Unknown lua shebang option: \(option)")
      }
      for flag in option.dropFirst("flags=".count).split(separator: ",") {
        if flag == "no-writes" {
          isReadOnly = true
        } else if !Self.ignoredFlags.contains(String(flag)) {
          throw .failure("ERR Unexpected flag in script shebang: \(flag)")
        }
      }
    }
  }
}

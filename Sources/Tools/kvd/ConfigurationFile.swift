import RoostNode
import RoostPlatform

/// A file with options of the command line, one a line and without their dashes.
///
///     # node 1 of the orders cluster
///     id = 1
///     peers = 1=10.0.4.11:7401,2=10.0.4.12:7401,3=10.0.4.13:7401
///     found
enum ConfigurationFile {
  /// The options as the command line would have them.
  static func words(of path: String) throws(NodeError) -> [String] {
    let bytes: [UInt8]
    do throws(SystemError) {
      bytes = try File.contents(of: path, limit: 1 << 20)
    } catch {
      throw .configuration("the configuration can't be read: \(error)")
    }
    guard let text = String(validating: bytes, as: UTF8.self) else {
      throw .configuration("\(path) is not text")
    }
    return text.split(separator: "\n", omittingEmptySubsequences: false).compactMap { line in
      let option = trimmed(line.prefix { $0 != "#" })
      guard !option.isEmpty else { return nil }
      let halves = option.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
      guard halves.count == 2 else { return "--\(option)" }
      return "--\(trimmed(halves[0]))=\(trimmed(halves[1]))"
    }
  }

  private static func trimmed(_ text: Substring) -> Substring {
    var text = text.drop(while: \.isWhitespace)
    while text.last?.isWhitespace == true { text.removeLast() }
    return text
  }
}

import RoostLibc
package import RoostPlatform

extension Process {
  /// All environment variables, keyed by name.
  package static var environmentVariables: [String: String] {
    var variables: [String: String] = [:]
    for entry in environmentEntries(applying: [:]) {
      let text = String(decoding: entry, as: UTF8.self)
      let parts = text.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
      if parts.count == 2 { variables[String(parts[0])] = String(parts[1]) }
    }
    return variables
  }

  /// Returns the environment as `NAME=VALUE` entries, after setting or removing some variables.
  static func environmentEntries(applying changes: [String: [UInt8]?]) -> [[UInt8]] {
    var entries: [[UInt8]] = []
    // SAFETY: `environ` is a null-terminated array of C strings, which are copied immediately.
    while let entry = unsafe environ[entries.count] {
      entries.append((0..<Int(unsafe strlen(entry))).map { unsafe UInt8(bitPattern: entry[$0]) })
    }
    for (name, value) in changes {
      let prefix = Array("\(name)=".utf8)
      entries.removeAll { $0.starts(with: prefix) }
      if let value { entries.append(prefix + value) }
    }
    return entries
  }

  /// Resolves `path` against the working directory, without following symbolic links.
  package static func absolutePath(_ path: String) throws(SystemError) -> String {
    var base = ""
    if !path.hasPrefix("/") {
      // SAFETY: `getcwd` allocates its result, which is copied and freed here.
      guard let directory = unsafe getcwd(nil, 0) else { throw SystemError("working directory") }
      base = unsafe String(cString: directory)
      unsafe free(directory)
    }
    return "/" + "\(base)/\(path)".split(separator: "/").filter { $0 != "." }.joined(separator: "/")
  }
}

import RoostLibc
package import RoostPlatform

extension Process {
  /// All environment variables, keyed by name.
  package static var environmentVariables: [String: String] {
    var variables: [String: String] = [:]
    var index = 0
    // SAFETY: `environ` is a null-terminated array of C strings, which are copied immediately.
    while let entry = unsafe environ[index] {
      let text = unsafe String(cString: entry)
      let parts = text.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
      if parts.count == 2 { variables[String(parts[0])] = String(parts[1]) }
      index += 1
    }
    return variables
  }

  /// Removes an environment variable, which is safe only while the process is single-threaded.
  package static func unsetEnvironment(_ name: String) {
    // SAFETY: `unsetenv` doesn't retain the string, and no other thread reads the environment.
    _ = unsafe unsetenv(name)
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

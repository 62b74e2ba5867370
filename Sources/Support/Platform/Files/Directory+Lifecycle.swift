import RoostLibc

extension Directory {
  /// Creates a new directory with mode 0700 in `TMPDIR`, and returns its unpredictable path.
  package static func makeTemporary(named prefix: String) throws(SystemError) -> String {
    let parent = Process.environment("TMPDIR") ?? "/tmp"
    let path = "\(parent)/\(prefix).\(String(SystemRandom.next(), radix: 36))"
    // SAFETY: `mkdir` doesn't retain the string.
    guard unsafe mkdir(path, 0o700) == 0 else { throw SystemError("create directory \(path)") }
    return path
  }

  /// Removes the directory at `path`, which must be empty.
  package static func removeEmpty(at path: String) throws(SystemError) {
    // SAFETY: `rmdir` doesn't retain the string.
    guard unsafe rmdir(path) == 0 else { throw SystemError("remove directory \(path)") }
  }
}

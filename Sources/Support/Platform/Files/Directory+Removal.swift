import RoostLibc

extension Directory {
  /// Removes the directory at `path`, which must be empty.
  package static func removeEmpty(at path: String) throws(SystemError) {
    // SAFETY: `rmdir` doesn't retain the string.
    guard unsafe rmdir(path) == 0 else { throw SystemError("remove directory \(path)") }
  }
}

package import Foundation

/// The root directory of the package.
package let repositoryRoot = URL(fileURLWithPath: #filePath)
  .deletingLastPathComponent().deletingLastPathComponent().deletingLastPathComponent()

/// The directory that contains this build's executables.
package let buildDirectory: String = {
  let arguments = CommandLine.arguments
  if let index = arguments.firstIndex(of: "--test-bundle-path"), index + 1 < arguments.count {
    return URL(fileURLWithPath: arguments[index + 1]).deletingLastPathComponent().path
  }
  let executable = URL(fileURLWithPath: "/proc/self/exe").resolvingSymlinksInPath()
  return executable.deletingLastPathComponent().path
}()

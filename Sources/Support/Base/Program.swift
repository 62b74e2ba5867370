/// Build information shared by all Roost executables.
package enum Program {
  /// The semantic version of this release.
  ///
  /// See Docs/operations/RELEASES.md for the compatibility policy.
  package static let release = "1.0.0"

  /// The build metadata that marks the version of an unoptimized build.
  package static let debugSuffix = "+debug"

  /// The version of this build, as it is shown to users.
  package static var version: String {
    #if DEBUG
    release + debugSuffix
    #else
    release
    #endif
  }
}

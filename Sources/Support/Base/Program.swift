/// Build information shared by all Roost executables.
package enum Program {
  /// The semantic version of this release.
  ///
  /// See Docs/operations/RELEASES.md for the compatibility policy.
  package static let version = "1.0.0-rc.1"
}

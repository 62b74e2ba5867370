/// What kvd, kvctl and the others have in common.
package enum Program {
  /// The release of Roost, counted as semantic versions are: Docs/operations/RELEASES.md says what stays compatible.
  package static let version = "0.1.0"
}

package import RoostBase

/// The log features that a binary supports.
///
/// Tests substitute values other than ``current`` to simulate a mixed-version cluster.
package struct Features: Hashable, Sendable {
  /// A command or operation kind that was introduced after the first feature level.
  package struct Addition: Hashable, Sendable {
    package let kind: UInt8
    package let level: FeatureLevel

    package init(kind: UInt8, level: FeatureLevel) {
      self.kind = kind
      self.level = level
    }
  }

  /// The highest feature level that the binary supports.
  package var level: FeatureLevel
  /// The command and operation kinds added after the first feature level.
  ///
  /// In a real release, no addition requires a level higher than `level`.
  package var additions: [Addition]

  package init(level: FeatureLevel = .first, additions: [Addition] = []) {
    self.level = level
    self.additions = additions
  }

  /// The features supported by this release.
  ///
  /// The first level covers everything in the first release. When you add a command or operation
  /// kind after that, raise the level and list the new kind here.
  package static let current = Features()

  /// Returns the feature level that introduced a command or operation kind, or `nil` if this binary
  /// doesn't support the kind.
  package func level(ofKind kind: UInt8) -> FeatureLevel? {
    guard CommandKind(rawValue: kind) != nil else { return nil }
    let requiredLevel = additions.first { $0.kind == kind }?.level ?? .first
    return level.covers(requiredLevel) ? requiredLevel : nil
  }
}

/// The payload of a log entry that changes the feature level.
///
///     size  field
///     3     level
///     1     flags   bit 0: the level is pinned so that members can be downgraded
package struct LevelChange: Hashable, Sendable {
  package let level: FeatureLevel
  package let isHeld: Bool

  package init(_ level: FeatureLevel, isHeld: Bool = false) {
    self.level = level
    self.isHeld = isHeld
  }
}

extension LevelChange: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    level = try FeatureLevel(decoding: &input)
    guard level.release > 0 else { throw .invalid("feature level") }
    isHeld = try input.readFlag("feature level hold flag")
  }

  package func encode(into output: inout [UInt8]) {
    level.encode(into: &output)
    output.append(isHeld ? 1 : 0)
  }
}

extension Operation {
  /// Returns whether the kind of this operation, or of any nested operation, satisfies `predicate`.
  package func contains(_ predicate: (UInt8) -> Bool) -> Bool {
    guard case .transaction(let transaction) = self else { return predicate(kind.rawValue) }
    return predicate(kind.rawValue) || transaction.then.contains { $0.contains(predicate) }
      || transaction.otherwise.contains { $0.contains(predicate) }
  }
}

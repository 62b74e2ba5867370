package import RoostBase

/// What a program speaks of the log.
///
/// A test gives nodes others than ``current``, to run two releases in one cluster.
package struct Features: Hashable, Sendable {
  /// A kind of command or operation that came after the first level.
  package struct Addition: Hashable, Sendable {
    package let kind: UInt8
    package let level: FeatureLevel

    package init(kind: UInt8, level: FeatureLevel) {
      self.kind = kind
      self.level = level
    }
  }

  /// The newest level that the program speaks.
  package var level: FeatureLevel
  /// In a release: no level here is above its own.
  package var additions: [Addition]

  package init(level: FeatureLevel = .first, additions: [Addition] = []) {
    self.level = level
    self.additions = additions
  }

  /// What this release speaks.
  ///
  /// Whoever adds a kind of command or operation raises the level and lists the kind here.
  package static let current = Features()

  /// The level that a kind of command or operation came with; nil: this program does not know the kind.
  package func level(ofKind kind: UInt8) -> FeatureLevel? {
    guard Command.isKind(kind) else { return nil }
    let added = additions.first { $0.kind == kind }?.level ?? .first
    return level.covers(added) ? added : nil
  }
}

/// What an entry makes of the log's level.
///
///     size  field
///     2     level
///     1     flags   bit 0: it is held, so that members may go back to an older program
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
    level = FeatureLevel(rawValue: try input.read())
    guard level.release > 0 else { throw .invalid("feature level") }
    isHeld = try input.readFlag("held level")
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: level.rawValue)
    output.append(isHeld ? 1 : 0)
  }
}

extension Command {
  /// Whether commands of that kind renew or end a session, renew leases, or release a lock.
  package static func isExemptFromRateLimit(kind: UInt8) -> Bool {
    switch CommandKind(rawValue: kind) {
    case .keepAlive, .closeSession, .renewLeases, .release: true
    default: false
    }
  }

  /// Whether this program can decode commands of that kind.
  package static func isKind(_ kind: UInt8) -> Bool { CommandKind(rawValue: kind) != nil }
}

extension Operation {
  /// Whether `isWanted` is true for the kind of this operation, or of one within it.
  package func contains(_ isWanted: (UInt8) -> Bool) -> Bool {
    guard case .transaction(let transaction) = self else { return isWanted(kind.rawValue) }
    return isWanted(kind.rawValue) || transaction.then.contains { $0.contains(isWanted) }
      || transaction.otherwise.contains { $0.contains(isWanted) }
  }
}

package import RoostBase
package import RoostWire

/// The changes that a node records in its audit log.
package enum AuditLevel: Sendable {
  case off
  /// Changes to users, members, and prefix bindings, and forced lock releases.
  case admin
  /// All of the above, plus key changes and lock requests.
  case writes
}

/// A description of who did what, which never includes values or tokens.
package struct AuditRecord: Equatable, Sendable {
  /// The user that an action is attributed to.
  package enum Actor: Hashable, Sendable {
    /// The cluster itself, or a client that isn't authenticated.
    case nobody
    /// A client of the admin socket, or the application that embeds the node.
    case owner
    case user([UInt8])
  }

  /// The log entry that made the change, or `nil` for an action that isn't replicated.
  package var index: LogIndex?
  package var actor: Actor
  package var action: String
  /// The affected keys, locks, users, or members.
  package var subjects: [[UInt8]]
  /// The revision that the change created, or `nil` if it didn't change any keys.
  package var revision: Revision?
  /// The number of changed keys if they are too many to list, or of repeats of an event.
  package var count: Int?
  package var outcome = "success"

  package init(
    at index: LogIndex? = nil,
    by actor: Actor = .nobody,
    _ action: String,
    _ subjects: [[UInt8]] = []
  ) {
    self.index = index
    self.actor = actor
    self.action = action
    self.subjects = subjects
  }

  /// The members of the record's JSON object, excluding the index.
  package var jsonMembers: [JSON.Member] {
    let user: JSON =
      switch actor {
      case .nobody: .null
      case .owner: .string("(data directory owner)")
      case .user(let name): JSON(bytes: name)
      }
    var members = [
      JSON.Member("user", user), JSON.Member("action", .string(action)),
      JSON.Member("subjects", .array(subjects.map { JSON(bytes: $0) })),
    ]
    if let revision { members.append(JSON.Member("revision", .number(revision.rawValue))) }
    if let count { members.append(JSON.Member("count", .number(count))) }
    return members + [JSON.Member("outcome", .string(outcome))]
  }
}

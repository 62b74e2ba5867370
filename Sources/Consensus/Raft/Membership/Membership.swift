package import RoostBase

/// A unique identifier for one instance of a node's journal.
///
/// A node that loses its journal restarts with a new incarnation. Because it has lost its votes and
/// acknowledged entries, its replies don't count for the original member, and it can rejoin only
/// through a membership change. See `Consensus+Replacement.swift`.
package struct Incarnation: WireNumber {
  package let rawValue: UInt64

  package init(_ rawValue: UInt64) { self.rawValue = rawValue }
}

/// The role a member will have when the current membership change completes.
///
/// A *future voter* is a member whose target role is `voter`. A *departing voter* is a current
/// voter with any other target role.
package enum TargetRole: UInt8, Sendable {
  /// The member replicates the log but doesn't vote.
  case learner = 0
  case voter = 1
  /// The member is removed from the cluster.
  case removed = 2
}

/// A cluster member, as recorded in the log.
package struct Member: Hashable, Sendable {
  /// The maximum size of ``contact``, in bytes.
  package static let contactLimit = 256

  package let id: NodeID
  package var incarnation: Incarnation
  /// The leadership priority, where the healthy voter with the highest value is preferred.
  ///
  /// A voter with priority 0 leads only if no other can, and transfers leadership as soon as
  /// another voter catches up.
  package var priority: UInt8
  /// The member's encoded addresses, which are opaque to Raft.
  package var contact: [UInt8]
  /// Whether the member is a voter, disregarding any change in progress.
  package internal(set) var isCurrentVoter: Bool
  package var targetRole: TargetRole

  /// Creates a member for a membership change or a bootstrap membership.
  package init(
    _ id: NodeID,
    targetRole: TargetRole = .voter,
    incarnation: Incarnation = .zero,
    priority: UInt8 = 1,
    contact: [UInt8] = []
  ) {
    precondition(id > .zero, "node ID must not be 0")
    precondition(contact.count <= Self.contactLimit, "contact exceeds \(Self.contactLimit) bytes")
    self.id = id
    self.incarnation = incarnation
    self.priority = priority
    self.contact = contact
    self.isCurrentVoter = false
    self.targetRole = targetRole
  }
}

/// The phase of a membership change.
package enum MembershipPhase: UInt8, Sendable {
  /// No change is in progress.
  case settled = 0
  /// Future voters are catching up on the log.
  ///
  /// Only the old voters count toward a quorum, and the change can still be canceled.
  case catchingUp = 1
  /// A quorum requires majorities of both the old and new voters (thesis §4.3).
  case joint = 2
}

/// The cluster's members and their roles.
///
/// A node starts using a membership as soon as it appends the membership to its log.
///
/// A change to the voters moves through `catchingUp`, `joint`, and `settled`. Any other change is
/// settled immediately. Each phase is one log entry containing the complete membership, so
/// truncating that entry restores the previous one.
///
///     offset  size  field
///     0       8     version   incremented by each membership entry
///     8       1     phase     0 settled, 1 catching up, 2 joint
///     9       2     count     number of members, at most 64; sorted by unique ID
///     11      ...   members   ID 8, incarnation 8, priority 1, is voter 1, target role 1,
///                             contact 4 + length
///     ...     8     identity
///     ...     2     count     number of removed contacts, at most 256
///     ...     ...   contacts  4 + length each, oldest first
package struct Membership: Hashable, Sendable {
  package static let memberLimit = 64
  package static let removedContactLimit = 256

  package internal(set) var version: UInt64
  package internal(set) var phase: MembershipPhase
  /// The members, sorted by ID.
  package internal(set) var members: [Member]
  /// The identity that the first membership gave the cluster, which never changes.
  package private(set) var identity = ClusterIdentity.zero
  /// The most recent contacts that members had before they were removed, moved, or replaced.
  ///
  /// A contact leaves this list when a member has it again.
  package private(set) var removedContacts: [[UInt8]] = []

  /// The empty membership of a node that is waiting to join a cluster.
  package static let none = Membership(version: 0, phase: .settled, members: [])

  init(version: UInt64, phase: MembershipPhase, members: [Member]) {
    self.version = version
    self.phase = phase
    self.members = members
  }

  /// Creates the initial membership of a cluster, in which target roles take effect immediately.
  ///
  /// If the data comes from another cluster, `former` is that cluster's membership.
  package init(
    bootstrap members: [Member],
    identity: ClusterIdentity = .zero,
    after former: Membership = .none
  ) {
    precondition(members.count <= Self.memberLimit, "member count exceeds \(Self.memberLimit)")
    self.init(version: 1, phase: .settled, members: members.sorted { $0.id < $1.id })
    for index in self.members.indices {
      self.members[index].isCurrentVoter = self.members[index].targetRole == .voter
    }
    succeed(former)
    self.identity = identity
    precondition(validationError == nil, "invalid bootstrap membership: \(validationError ?? "")")
  }

  /// Creates an initial membership of voters with default settings.
  package init(voters: [NodeID]) {
    self.init(bootstrap: voters.map { Member($0) })
  }

  /// Inherits the identity of the previous membership, and records the contacts that it had.
  mutating func succeed(_ previous: Membership) {
    identity = previous.identity
    let contacts = previous.removedContacts + previous.members.map(\.contact)
    removedContacts = contacts.filter { contact in
      !contact.isEmpty && !members.contains { $0.contact == contact }
    }.suffix(Self.removedContactLimit)
  }

  package subscript(id: NodeID) -> Member? {
    for member in members where member.id == id { return member }
    return nil
  }

  package func contains(_ id: NodeID, _ incarnation: Incarnation) -> Bool {
    self[id]?.incarnation == incarnation
  }

  /// Returns whether the member is in the old or new voter set.
  package func isVoter(_ id: NodeID) -> Bool {
    guard let member = self[id] else { return false }
    return member.isCurrentVoter || isIncomingVoter(member)
  }

  /// Returns whether a majority of each active voter set satisfies `predicate`.
  package func hasQuorum(where predicate: (NodeID) -> Bool) -> Bool {
    var old = VoteTally()
    var new = VoteTally()
    for member in members where isVoter(member.id) {
      let isSatisfied = predicate(member.id)
      if member.isCurrentVoter { old.record(isSatisfied) }
      if isIncomingVoter(member) { new.record(isSatisfied) }
    }
    return old.isMajority && (phase != .joint || new.isMajority)
  }

  /// Returns whether `member` is in the new voter set of a joint membership.
  func isIncomingVoter(_ member: Member) -> Bool { phase == .joint && member.targetRole == .voter }

  /// The reason this membership is invalid, or `nil` if it is valid.
  var validationError: String? {
    guard !members.isEmpty else { return nil }
    var previousID = NodeID.zero
    for member in members {
      guard member.id > previousID else { return "member order" }
      previousID = member.id
      if phase == .settled {
        guard member.targetRole != .removed, member.isCurrentVoter == (member.targetRole == .voter)
        else {
          return "settled member"
        }
      }
    }
    guard members.contains(where: { $0.isCurrentVoter }) else { return "no voter" }
    guard members.contains(where: { $0.targetRole == .voter }) else { return "no future voter" }
    return nil
  }
}

/// A counter that determines whether a majority of voters agree.
struct VoteTally {
  private var voterCount = 0
  private var yesCount = 0

  mutating func record(_ agrees: Bool) {
    voterCount += 1
    if agrees { yesCount += 1 }
  }

  /// Whether more than half of the voters agree, which is false if there are none.
  var isMajority: Bool { yesCount * 2 > voterCount }
}

extension Member: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    id = try NodeID(decoding: &input)
    incarnation = try Incarnation(decoding: &input)
    priority = try input.read()
    isCurrentVoter = try input.readFlag("votes")
    targetRole = try input.readCase("goal")
    contact = try input.readPrefixedBytes("contact", limit: Self.contactLimit)
    guard id > .zero else { throw .invalid("member id") }
  }

  package func encode(into output: inout [UInt8]) {
    id.encode(into: &output)
    incarnation.encode(into: &output)
    output.append(priority)
    output.append(isCurrentVoter ? 1 : 0)
    output.append(targetRole.rawValue)
    output.append(prefixed: contact)
  }
}

extension Membership: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    version = try input.read()
    phase = try input.readCase("phase")
    let count = Int(try input.read(UInt16.self))
    guard count <= Self.memberLimit else {
      throw .tooLarge(field: "members", byteCount: UInt64(count), limit: Self.memberLimit)
    }
    members = []
    for _ in 0..<count { members.append(try Member(decoding: &input)) }
    identity = try ClusterIdentity(decoding: &input)
    let removedCount = Int(try input.read(UInt16.self))
    guard removedCount <= Self.removedContactLimit else { throw .invalid("removed contact count") }
    for _ in 0..<removedCount {
      removedContacts.append(try input.readPrefixedBytes("contact", limit: Member.contactLimit))
    }
    if let validationError { throw .invalid(validationError) }
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: version)
    output.append(phase.rawValue)
    output.append(littleEndian: UInt16(members.count))
    for member in members { member.encode(into: &output) }
    identity.encode(into: &output)
    output.append(littleEndian: UInt16(removedContacts.count))
    for contact in removedContacts { output.append(prefixed: contact) }
  }
}

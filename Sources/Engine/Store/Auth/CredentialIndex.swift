import RoostWire
import RoostBase

/// An index from tokens and certificate credentials to their users.
struct CredentialIndex: Sendable {
  struct Entry: Sendable {
    let credential: Credential
    /// The user's index in the user table.
    let user: Int
    let expiry: ClusterTime
  }

  /// The entries, sorted by credential.
  private var entries: [Entry]
  /// The expiry of each entry, in ascending order.
  private var expiries: [ClusterTime]

  init(_ entries: [Entry] = []) {
    self.entries = entries.sorted { $0.credential < $1.credential }
    expiries = entries.map(\.expiry).sorted()
  }

  func contains(_ credential: Credential) -> Bool { entry(for: credential) != nil }

  /// Returns the index of the credential's user, or `nil` if the credential is unknown or expired.
  func userIndex(of credential: Credential, at time: ClusterTime) -> Int? {
    guard let entry = entry(for: credential), entry.expiry > time else { return nil }
    return entry.user
  }

  /// Returns the earliest token expiration after `time`, or ``ClusterTime/never`` if there is none.
  func nextExpiry(after time: ClusterTime) -> ClusterTime {
    let index = expiries.partitionPoint { $0 <= time }
    return index < expiries.count ? expiries[index] : .never
  }

  /// Makes `updated` the entries of one user, leaving those that it already has in place.
  mutating func setEntries(_ updated: [Entry], of user: Int) {
    let kept = Set(updated.map(\.credential))
    func isRemoved(_ entry: Entry) -> Bool {
      entry.user == user && !kept.contains(entry.credential)
    }
    for entry in entries where isRemoved(entry) {
      expiries.remove(at: expiries.partitionPoint { $0 <= entry.expiry } - 1)
    }
    entries.removeAll(where: isRemoved)
    for entry in updated where !contains(entry.credential) {
      entries.insert(entry, at: entries.partitionPoint { $0.credential < entry.credential })
      expiries.insert(entry.expiry, at: expiries.partitionPoint { $0 <= entry.expiry })
    }
  }

  private func entry(for credential: Credential) -> Entry? {
    let index = entries.partitionPoint { $0.credential < credential }
    return index < entries.count && entries[index].credential == credential ? entries[index] : nil
  }
}

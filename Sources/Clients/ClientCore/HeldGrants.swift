/// The grants that the application holds, and the order in which renewals check them.
///
/// A *grant* is one successful acquisition of one or more locks, identified by its fencing token.
struct HeldGrants: Sendable {
  private struct Grant: Sendable {
    /// The names of the grant's locks that haven't been released.
    var names: [[UInt8]]
    /// The reason to report if a renewal finds that the grant is gone.
    ///
    /// This is normally a forced release. It becomes `unproven` once a call that could release the
    /// grant ends with an unknown outcome, because that call may be the cause.
    var loss = ClientNotice.Loss.forced
  }

  /// The grants, keyed by fencing token.
  private var grants: [UInt64: Grant] = [:]
  /// The fencing tokens, including some of grants that have been removed.
  private var order: [UInt64] = []

  var isEmpty: Bool { grants.isEmpty }

  /// The fencing tokens, starting with the one that was checked least recently.
  var tokens: some Sequence<UInt64> { order.lazy.filter { [grants] in grants[$0] != nil } }

  func contains(_ token: UInt64) -> Bool { grants[token] != nil }

  func loss(of token: UInt64) -> ClientNotice.Loss? { grants[token]?.loss }

  mutating func add(_ token: UInt64, names: [[UInt8]]) {
    if order.count > 2 * grants.count { order = Array(tokens) }
    grants[token] = Grant(names: names)
    order.append(token)
  }

  /// Removes one of a grant's locks, or all of them if `name` is empty.
  mutating func remove(_ token: UInt64, name: [UInt8] = []) {
    grants[token]?.names.removeAll { $0 == name }
    if name.isEmpty || grants[token]?.names.isEmpty == true { grants[token] = nil }
  }

  mutating func didAbandonUnlock(of token: UInt64) { grants[token]?.loss = .unproven }

  /// Moves the grants that a renewal has checked to the back.
  mutating func didCheck(_ tokens: [UInt64]) {
    // The renewal took its tokens from the front, and new grants are appended. The checked tokens
    // are therefore still at the front, mixed only with those of grants that have been removed.
    let front = Array(order.prefix { !contains($0) || tokens.contains($0) })
    order.removeFirst(front.count)
    order += front.filter(contains)
  }
}

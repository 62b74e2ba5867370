import RoostBase
import RoostStore
import RoostWire

/// Detects when the set of valid credentials changes.
struct UserTableMonitor: Sendable {
  private var version = UserVersion.initial
  private var nextTokenExpiry = ClusterTime.zero

  /// Returns whether the users have changed or a token has expired since the last call.
  @inline(__always)
  mutating func checkForChange(in state: ReplicatedState) -> Bool {
    guard state.userVersion != version || state.time >= nextTokenExpiry else { return false }
    version = state.userVersion
    nextTokenExpiry = state.nextTokenExpiry
    return true
  }
}

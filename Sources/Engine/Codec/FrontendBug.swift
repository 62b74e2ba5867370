/// Bugs that can be injected into a frontend to test the simulator.
package enum FrontendBug: String, CaseIterable, Sendable {
  /// Sends an etcd progress notification even if newer events have overtaken it.
  case progressGoesBackward
}

import RoostBase
import RoostWire

extension ReplicatedState {
  /// Returns whether a batch contains a request to enable or disable auth.
  package static func changesAuthSetting(_ payload: [UInt8]) -> Bool {
    containsCommand(in: payload) { $0 == CommandKind.setAuthEnabled.rawValue }
  }

  /// Returns whether a batch contains a request to change a user, a token, or the auth setting.
  package static func changesUsers(_ payload: [UInt8]) -> Bool {
    containsCommand(in: payload) { UserChange.kinds.contains($0) }
  }

  private static func containsCommand(in payload: [UInt8], ofKind matches: (UInt8) -> Bool) -> Bool
  {
    var offset = 0
    while let request = nextRequest(in: payload, at: &offset) {
      guard let command = Request.commandOffset(in: payload.span.extracting(request)) else {
        continue
      }
      if matches(payload[request.lowerBound + command]) { return true }
    }
    return false
  }
}

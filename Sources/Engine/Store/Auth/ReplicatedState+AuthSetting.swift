import RoostBase
import RoostWire

extension ReplicatedState {
  /// Returns whether a batch contains a request to enable or disable auth.
  package static func changesAuthSetting(_ payload: [UInt8]) -> Bool {
    containsCommand(in: payload) { $0 == .setAuthEnabled }
  }

  /// Returns whether a batch contains a request to change a user, a token, or the auth setting.
  package static func changesUsers(_ payload: [UInt8]) -> Bool {
    containsCommand(in: payload) { $0.traits.changesUsers }
  }

  private static func containsCommand(in payload: [UInt8], _ matches: (CommandKind) -> Bool) -> Bool
  {
    var offset = 0
    while let request = nextRequest(in: payload, at: &offset) {
      if let kind = RequestHeader(payload.span.extracting(request)).kind, matches(kind) {
        return true
      }
    }
    return false
  }
}

import RoostBase
import RoostWire

extension ReplicatedState {
  /// Returns whether a batch contains a request to enable or disable auth.
  package static func changesAuthSetting(_ payload: [UInt8]) -> Bool {
    var offset = 0
    while let request = nextRequest(in: payload, at: &offset) {
      guard let command = Request.commandOffset(in: payload.span.extracting(request)) else {
        continue
      }
      if payload[request.lowerBound + command] == CommandKind.setAuthEnabled.rawValue {
        return true
      }
    }
    return false
  }
}

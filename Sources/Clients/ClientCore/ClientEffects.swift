/// The actions that a `ClientMachine` requests from its driver.
package struct ClientEffects: Sendable {
  /// The connections to open, each with its assigned ID and endpoint index.
  package var connects: [(link: LinkID, endpoint: Int)] = []
  /// The bytes to send, with consecutive writes to the same connection coalesced.
  package var sends: [(link: LinkID, bytes: [UInt8])] = []
  package var closes: [LinkID] = []
  /// The completed calls with their numbers of attempts and the indexes of their last endpoints.
  package var results: [(call: CallID, result: CallResult, sendCount: Int, endpoint: Int?)] = []
  /// The notifications to deliver to the application, in order.
  package var notices: [ClientNotice] = []

  package init() {}

  package var isEmpty: Bool {
    sends.isEmpty && results.isEmpty && notices.isEmpty && closes.isEmpty && connects.isEmpty
  }

  /// Calls `body` to append bytes to a connection's pending output.
  mutating func send(on link: LinkID, _ body: (inout [UInt8]) -> Void) {
    if sends.last?.link != link { sends.append((link, [])) }
    body(&sends[sends.count - 1].bytes)
  }
}

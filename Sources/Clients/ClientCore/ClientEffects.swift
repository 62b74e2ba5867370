/// The actions that a `ClientMachine` requests from its driver.
package struct ClientEffects: Equatable, Sendable {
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

  package static func == (left: ClientEffects, right: ClientEffects) -> Bool {
    left.connects.elementsEqual(right.connects, by: ==)
      && left.sends.elementsEqual(right.sends, by: ==) && left.closes == right.closes
      && left.results.elementsEqual(right.results, by: ==) && left.notices == right.notices
  }

  /// Calls `body` to append bytes to a connection's pending output.
  mutating func send(on link: LinkID, _ body: (inout [UInt8]) -> Void) {
    if sends.last?.link != link { sends.append((link, [])) }
    body(&sends[sends.count - 1].bytes)
  }
}

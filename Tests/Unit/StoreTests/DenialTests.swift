import RoostBase
import RoostWire
import Testing

@testable import RoostStore

/// Tests the messages of permission errors.
@Suite struct DenialTests {
  private var driver: Driver
  private let anna: Credential

  init() throws {
    driver = try Driver.withAuthEnabled()
    anna = try driver.setUser("anna", ["write a"])
  }

  private func message(for command: Command, in session: SessionID? = nil) -> String {
    let identity =
      session.map { RequestIdentity.session($0, SequenceNumber(1), firstIncomplete: .zero) }
      ?? .oneShot(OneShotID(high: 1, low: 1), expiry: ClusterTime(0))
    let request =
      identity.encoded() + [RequestLayout.credentialTag] + anna.encoded() + command.encoded()
    return String(decoding: driver.state.denial(of: request.span).bytes, as: UTF8.self)
  }

  /// A message in the reply would change the state hash whenever its wording changes.
  @Test mutating func replicatedReplyHasNoMessage() throws {
    #expect(
      try driver.applyOneShot(put("b", "v"), as: anna) == .failure(Failure(.permissionDenied))
    )
  }

  @Test func namesUserResourceAndStrongestMissingPermission() {
    let key = Array("b".utf8)
    let prefix = KeyRange(prefix: Array("b/".utf8))
    let transaction = TransactionOperation(
      compares: [Compare(.exists(key: [99], true))],
      then: [.put(Put(key: [97], value: []))],
      otherwise: [.put(Put(key: key, value: []))]
    )
    let cases: [(Command, String)] = [
      (put("b", "v"), "'write' permission for key 'b'"),
      (.operation(.update(Update(key: key, .add(1)))), "'write' permission for key 'b'"),
      (.operation(.transaction(transaction)), "'write' permission for key 'b'"),
      (.operation(.get(Get(key: key))), "'read' permission for key 'b'"),
      (.operation(.deleteRange(DeleteRange(prefix))), "'write' permission for prefix 'b/'"),
      (.operation(.deleteRange(DeleteRange(.all))), "'write' permission for all keys"),
      (
        .operation(.deleteRange(DeleteRange(KeyRange(from: [97], to: [99])))),
        "'write' permission for the keys from 'a' to 'c'"
      ),
      (.forceRelease(key), "'admin' permission to force-release lock 'b'"),
      (.user(.remove(key)), "'admin' permission to manage user 'b'"),
    ]
    for (command, expected) in cases {
      #expect(message(for: command) == "user 'anna' lacks the \(expected)")
    }
  }

  @Test mutating func namesLeaseOrSessionOfAnotherUserButNotItsOwner() throws {
    let bert = try driver.setUser("bert", [])
    let lease = try driver.grantLease(as: bert)
    let session = try driver.openSession(as: bert)
    let start = "user 'anna' lacks the 'admin' permission to use lease or session"
    for command in [Command.revokeLease(lease), .renewLeases([lease])] {
      #expect(message(for: command) == "\(start) \(lease), which it doesn't own")
    }
    let outcome = Command.outcome(Outcome(session: session, sequence: SequenceNumber(1)))
    #expect(message(for: outcome).hasPrefix("\(start) \(session.rawValue),"))
  }

  @Test mutating func omitsAttachedKeysThatUserMayNotRead() throws {
    let session = try driver.openSession(as: anna)
    let options = WriteOptions(lifetime: .lease(session.rawValue))
    #expect(try driver.applyOneShot(put("a-secret", options), as: anna).code == nil)
    _ = try driver.setUser("anna", [])
    #expect(
      message(for: .closeSession, in: session)
        .hasSuffix("'write' permission for some keys of lease or session \(session.rawValue)")
    )
  }

  @Test func escapesAndTruncatesNames() {
    #expect(Failure.quoted(Array("é\u{1B}\n".utf8)) == #"'é\x1b\x0a'"#)
    #expect(Failure.quoted([97, 255]) == #"'a\xff'"#)
    #expect(Failure.quoted([UInt8](repeating: 97, count: 8192)).count < 300)
  }
}

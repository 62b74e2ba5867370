import RoostBase
import RoostStore
import RoostValues
import RoostWire

/// The contents of a release's `log.txt`: log entries, and the state hash after each of them.
struct RecordedLog: Equatable {
  /// A log that starts from an empty state.
  struct Section: Equatable {
    let name: String
    /// The limits that differ from their defaults, by their names in ``adjustableLimits``.
    var limits: [String: Int] = [:]
    var entries: [Entry] = []
  }

  struct Entry: Equatable {
    let index: UInt64
    let time: UInt64
    var levelChange: LevelChange?
    var batches: [Batch] = []
    var stateHash: UInt64 = 0
    /// The commands and their results, which only explain a hash and aren't compared.
    var summary = ""
  }

  /// A part of an entry's payload that is repeated `count` times.
  struct Batch: Equatable {
    var bytes: [UInt8]
    var count = 1
    /// The offsets of the 16-bit fields that hold the number of the repetition.
    var counterOffsets: [Int] = []

    var kind: CommandKind? {
      let request = [UInt8](bytes.dropFirst(4).prefix(64))
      return RequestHeader(request.span).kind
    }

    func repetition(_ number: Int) -> [UInt8] {
      var result = bytes
      for offset in counterOffsets { result.overwrite(at: offset, littleEndian: UInt16(number)) }
      return result
    }
  }

  /// The constants and default limits of the release, each in the form `name = value`.
  var constants: [String] = []
  var sections: [Section] = []

  static var adjustableLimits: [String: WritableKeyPath<StateLimits, Int>] {
    [
      "sessions": \.sessions, "leases": \.leases, "lockRequests": \.lockRequests,
      "bindings": \.bindings, "oneShots": \.oneShots, "oneShotBytes": \.oneShotBytes,
      "storedReplyBytes": \.storedReplyBytes, "totalStoredReplyBytes": \.totalStoredReplyBytes,
    ]
  }
}

extension RecordedLog.Section {
  func makeInitialState() -> ReplicatedState {
    var stateLimits = StateLimits()
    for (name, path) in RecordedLog.adjustableLimits {
      if let value = limits[name] { stateLimits[keyPath: path] = value }
    }
    var state = ReplicatedState(limits: stateLimits)
    state.machine = TypedMachine<FrozenMachine>()
    return state
  }

  /// Replays the entries, and describes the first one that results in another hash, if any.
  func firstDifference() -> String? {
    var state = makeInitialState()
    for entry in entries {
      let output = entry.apply(to: &state)
      guard state.stateHash != entry.stateHash else { continue }
      return """
        entry \(entry.index) of section '\(name)' results in another state hash
        recorded: \(entry.summary)
        replayed: \(entry.summary(of: output))
        """
    }
    return nil
  }
}

extension RecordedLog.Entry {
  func apply(to state: inout ReplicatedState) -> AppliedOutput {
    var payload: [UInt8] = []
    for batch in batches {
      for number in 0..<batch.count { payload += batch.repetition(number) }
    }
    var output = AppliedOutput()
    if let levelChange { state.applyLevelChange(levelChange) }
    state.apply(payload, at: LogIndex(index), time: ClusterTime(time), into: &output)
    return output
  }

  /// Returns the kinds of the commands, followed by their distinct results and events.
  func summary(of output: AppliedOutput) -> String {
    let kinds = batches.map { $0.kind.map { "\($0)" } ?? "unknown" }
    var results = output.failures.map { $0.map(Self.describe) ?? "ok" }
    results += output.decodedEvents.map { event in
      switch event {
      case .lockResolved(_, .failure(let failure)): "event \(Self.describe(failure))"
      case .lockResolved: "event granted"
      default: "event lost"
      }
    }
    var seen: Set<String> = []
    let subject =
      kinds.isEmpty ? (levelChange == nil ? "tick" : "level") : kinds.joined(separator: ", ")
    let distinct = results.filter { seen.insert($0).inserted }
    return distinct.isEmpty ? subject : "\(subject): \(distinct.joined(separator: ", "))"
  }

  private static func describe(_ failure: Failure) -> String {
    let isText = !failure.bytes.isEmpty && failure.bytes.allSatisfy { (32..<127).contains($0) }
    return "\(failure.code)"
      + (isText ? " (\(String(decoding: failure.bytes, as: UTF8.self)))" : "")
  }
}

extension AppliedOutput {
  /// The error in each reply, or `nil` for a reply that isn't one.
  var failures: [Failure?] {
    (0..<replyCount).map { index in
      let range = replyRange(index)
      guard replyBytes[range].prefix(2) != [0, 0] else { return nil }
      return try? Failure(decodingAll: [UInt8](replyBytes[range]))
    }
  }

  var decodedEvents: [Event] {
    events.compactMap { try? Event(decodingAll: [UInt8](eventBytes[$0.bytes])) }
  }
}

/// The application state machine of every recorded log, whose behavior must never change.
///
/// It throws each kind of error for which the store generates a different description.
struct FrozenMachine: StateMachine {
  private struct PlainError: Error {}
  private enum EnumError: Error { case bare, payload(Int) }
  private struct StorableError: Error, Codable, Storable { var limit = 3 }
  private struct DescribedError: Error, CustomStringConvertible { var description = "described" }

  static let version = 2
  static let failingCommands = ["plain", "bare", "payload", "storable", "described", "large"]

  private var text = ""

  init() {}

  mutating func apply(_ command: String, at context: ApplyContext) throws(any Error) -> String {
    switch command {
    case "plain": throw PlainError()
    case "bare": throw EnumError.bare
    case "payload": throw EnumError.payload(1)
    case "storable": throw StorableError()
    case "described": throw DescribedError()
    case "large": throw DescribedError(description: String(repeating: "x", count: 2 << 20))
    default: text += command
    }
    return "\(text) \(context.index) \(context.time.components.seconds) \(context.version)"
  }

  func save(to parts: inout PartWriter<String>) { parts.write(contentsOf: [text]) }
  mutating func restore(_ part: String) { text = part }
}

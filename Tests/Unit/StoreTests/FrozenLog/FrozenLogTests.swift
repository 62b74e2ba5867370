import Foundation
import RoostBase
import RoostWire
import TestSupport
import Testing

@testable import RoostStore

/// Tests that this build applies log entries exactly as every release did.
///
/// Replies are part of the state hash, so any difference makes members diverge in a rolling
/// upgrade. Put new behavior behind a feature level instead of changing a released fixture. If a
/// constant is only renamed, rename it in the fixtures too.
@Suite struct FrozenLogTests {
  /// The error codes of the state machine that no entry produces.
  private static let unusedCodes: Set<ErrorCode> = [
    // The store reports a transaction that is nested too deeply as malformed.
    .nestedTooDeep,
    // Only a query of the state machine gets this from the store.
    .busy,
  ]

  /// The store's messages that no entry produces.
  private static let unusedLiterals: Set = [
    // Watches don't go through the log.
    ["watches per node"]
  ]

  @Test func logOfEveryReleaseResultsInRecordedHashes() throws {
    let releases = repositoryRoot.appendingPathComponent("Tests/Compatibility/Releases")
    let constants = try Self.constants(in: StoreSources())
    for release in try FileManager.default.contentsOfDirectory(atPath: releases.path) {
      let path = releases.appendingPathComponent("\(release)/log.txt")
      let log = try RecordedLog(parsing: String(contentsOf: path, encoding: .utf8))
      #expect(!log.constants.isEmpty && !log.sections.isEmpty, "\(release): the log is empty")
      for constant in log.constants where !constants.contains(constant) {
        Issue.record("\(release): the constant '\(constant)' has changed or is missing")
      }
      for difference in log.sections.compactMap({ $0.firstDifference() }) {
        Issue.record("\(release): \(difference)")
      }
    }
  }

  /// Fails if a decoder accepts a new kind, flag, or value without checking the feature level.
  ///
  /// Each byte of the recorded commands takes the values that an addition is likely to use. The
  /// checksum of the results may change only together with the first release's log.
  // Invariants: H10.
  @Test func firstLevelAcceptsSameCommandsAsFirstRelease() throws {
    let path = "Tests/Compatibility/Releases/1.0.0/log.txt"
    let text = try String(contentsOf: repositoryRoot.appendingPathComponent(path), encoding: .utf8)
    let batches = try RecordedLog(parsing: text).sections.flatMap(\.entries).flatMap(\.batches)
    let state = ReplicatedState()
    var seen: Set<[Int]> = []
    var results: [UInt8] = []
    for request in batches.map({ [UInt8]($0.bytes.dropFirst(4)) }) where request.count < 160 {
      guard let offset = RequestLayout.commandOffset(in: request.span),
        seen.insert([Int(request[offset]), request.count - offset]).inserted
      else { continue }
      for index in offset..<request.count {
        var mutant = request
        for byte in (0..<8).map({ request[index] ^ 1 << $0 }) + (0...12) {
          mutant[index] = byte
          do throws(WireError) {
            _ = try state.decodeCommand(mutant.span.extracting(droppingFirst: offset))
            results.append(0)
          } catch {
            results.append(error.isTooLarge ? 1 : 2)
          }
        }
      }
    }
    #expect(CRC32C(of: results.span).value == 1_960_271_444)
  }

  /// Checks the log that the next release will record, and writes it to `ROOST_RECORD_LOG` if set.
  @Test func generatedLogHasEveryCommandTimerAndError() throws {
    let recorder = LogRecorder()
    let sources = try StoreSources()
    try recorder.recordEverything()
    let omissions = try Self.omissions(of: recorder, sources)
    for omission in omissions { Issue.record("add \(omission) to a script of LogRecorder") }
    guard let path = ProcessInfo.processInfo.environment["ROOST_RECORD_LOG"] else { return }
    let log = RecordedLog(constants: try Self.constants(in: sources), sections: recorder.sections)
    let text = log.text
    let isLossless = try RecordedLog(parsing: text) == log
    try #require(isLossless)
    try text.write(toFile: path, atomically: true, encoding: .utf8)
  }

  /// Returns the limits and constants that decide results, most of which no short log can reach.
  private static func constants(in sources: StoreSources) throws -> [String] {
    let limits = StateLimits()
    var values = Mirror(reflecting: limits).children.map { "\($0.label ?? "") = \($0.value)" }
    values.append("transactionKeys = \(limits.transactionKeys)")
    values.append("inlineResultBytes = \(limits.inlineResultBytes)")
    values = values.map { "StateLimits.\($0)" }
    values += Resource.allCases.map { "\($0).quotaPerUnit = \($0.quotaPerUnit ?? 0)" }
    values += ClusterSetting.allCases.map { "\($0).maxValue = \($0.maxValue)" }
    values.append("Failure.byteLimit = \(Failure.byteLimit)")
    return try values + Set(sources.constants()).sorted()
  }

  private static func omissions(
    of recorder: LogRecorder,
    _ sources: StoreSources
  ) throws -> [String] {
    let kinds = (0...UInt8.max).compactMap { CommandKind(rawValue: $0) }
    var result = kinds.filter { !recorder.kinds.contains($0) }.map { "the command \($0)" }
    let timers = (0...UInt8.max).compactMap { RoostStore.Timer.Kind(rawValue: $0) }
    result += timers.filter { !recorder.timers.contains($0) }.map { "the timer \($0)" }
    // Codes from 100 on belong to nodes, unless the store uses them too.
    let names = try sources.errorCodeNames()
    for code in ErrorCode.allCases where code.rawValue < 100 || names.contains("\(code)") {
      if !recorder.codes.union(unusedCodes).contains(code) { result.append("the error \(code)") }
    }
    var literals = try sources.literals()
    #expect(unusedLiterals.isSubset(of: literals), "the search for literals is incomplete")
    for resource in Resource.allCases {
      for scope in [QuotaScope.user, .ordinaryUsers, .table] {
        let message = String(decoding: resource.failure(scope, limit: 0).bytes, as: UTF8.self)
        literals.append(message.components(separatedBy: "0"))
      }
    }
    for literal in literals where !unusedLiterals.contains(literal) {
      if !recorder.messages.contains(where: { StoreSources.message($0, contains: literal) }) {
        result.append("the message '\(literal.joined(separator: "*"))'")
      }
    }
    return result
  }
}

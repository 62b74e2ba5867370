import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Foundation
import TestSupport
import Testing

/// Tests that the decoders and recovery never trap on malformed input.
///
/// For a longer run, use `ROOST_FUZZ=1000000 swift test --filter FuzzTests`.
@Suite struct FuzzTests {
  private static var iterationCount: Int {
    ProcessInfo.processInfo.environment["ROOST_FUZZ"].flatMap { Int($0) } ?? scaled(25, full: 400)
  }

  /// Applies random bit flips, boundary values, range copies, and truncations.
  private static func mutate(_ bytes: inout [UInt8], _ random: inout SplitMix64) {
    guard !bytes.isEmpty else { return }
    for _ in 0...random.below(4) {
      let offset = Int(random.below(UInt64(bytes.count)))
      switch random.below(5) {
      case 0: bytes[offset] ^= 1 << UInt8(random.below(8))
      case 1: bytes[offset] = [0, 0xFF, 0x80, 0x7F].randomChoice(&random) ?? 0
      case 2:
        for index in offset..<min(bytes.count, offset + 8) { bytes[index] = 0xFF }
      case 3:
        let sourceOffset = Int(random.below(UInt64(bytes.count)))
        let count = min(Int(random.below(600)), bytes.count - max(offset, sourceOffset))
        bytes.replaceSubrange(
          offset..<offset + count,
          with: bytes[sourceOffset..<sourceOffset + count]
        )
      default: bytes.removeLast(Int(random.below(UInt64(min(bytes.count, 700)))))
      }
    }
  }

  /// Recomputes the sector checksums so that mutations reach the decoders.
  private static func reseal(_ bytes: inout [UInt8], segment: UInt64) {
    let identity = JournalHarness.identity
    var seed: UInt64 = 0
    for component in [identity.cluster.rawValue, identity.node.rawValue, segment] {
      var mixer = SplitMix64(seed: seed ^ component)
      seed = mixer.next()
    }
    for start in stride(from: 4096, through: bytes.count - 512, by: 512) {
      guard bytes[start..<start + 512].contains(where: { $0 != 0 }) else { continue }
      var mixer = SplitMix64(seed: seed ^ UInt64(start / 512))
      let mask = UInt32(truncatingIfNeeded: mixer.next())
      let checksum = CRC32C(of: bytes.span.extracting(start + 4..<start + 512)).value ^ mask
      for index in 0..<4 {
        bytes[start + index] = UInt8(truncatingIfNeeded: checksum >> (8 * UInt32(index)))
      }
    }
  }

  // Invariants: D18.
  @Test(arguments: CorruptionTests.Kind.allCases)
  func recoveryHandlesMutatedFiles(kind: CorruptionTests.Kind) throws {
    let harness = try kind.makeJournal()
    let names = try harness.disk.list()
    var random = SplitMix64(seed: 11)
    var outcomes: [Bool] = []
    for round in 0..<Self.iterationCount {
      let disk = harness.disk.copy()
      let name = names.randomChoice(&random) ?? ""
      var bytes = try disk.read(name, at: 0, byteCount: 1 << 20)
      Self.mutate(&bytes, &random)
      if round % 2 == 0, let segmentNumber = UInt64(name.prefix(16), radix: 16),
        name.hasSuffix(".log")
      {
        Self.reseal(&bytes, segment: segmentNumber)
      }
      try disk.tamper(.remove(name))
      try disk.tamper(.write(name, offset: 0, bytes: bytes))
      try? JournalInspection(of: disk).dump { _ in }
      let opened = try? Journal.open(
        on: disk,
        as: JournalHarness.identity,
        settings: harness.settings
      )
      outcomes.append(opened != nil)
    }
    #expect(outcomes.contains(true) && outcomes.contains(false))
  }

  // Invariants: D18.
  @Test func decodersHandleMutatedRecordsAndSnapshots() throws {
    let harness = try CorruptionTests.makeJournal()
    let name = try #require(try harness.disk.list().first { $0.hasSuffix(".snapshot") })
    let snapshot = try harness.disk.read(name, at: 0, byteCount: 1 << 20)
    let record = LogRecord.entry(JournalHarness.entry(3, byteCount: 40)).encoded()
    var random = SplitMix64(seed: 12)
    for _ in 0..<Self.iterationCount * 10 {
      var bytes = snapshot
      Self.mutate(&bytes, &random)
      var decoder = SnapshotDecoder(of: JournalHarness.identity.cluster)
      _ = try? decoder.decode(bytes)
      #expect(!decoder.isComplete || bytes == snapshot)
      bytes = record
      Self.mutate(&bytes, &random)
      _ = try? LogRecord(decodingAll: bytes)
    }
  }
}

import RoostBase
import RoostWire
import Testing

/// The text format, which its own header describes.
extension RecordedLog {
  private static let header = """
    # The behavior of this release's state machine, which FrozenLogTests replays.
    #
    # constant NAME = VALUE     a constant or default limit, which must keep its value
    # section NAME              starts from an empty state
    # limit NAME VALUE          lowers a limit for this section
    # INDEX TIME HASH SUMMARY   an entry, its time in nanoseconds, and the state hash after it
    #   level LEVEL IS_HELD     the entry's change to the feature level
    #   > COUNT BYTES           a length-prefixed request of the entry, repeated COUNT times
    #
    # BYTES is hexadecimal. HEX*N repeats HEX N times, and @ is the 16-bit number of the repetition.
    """

  init(parsing text: String) throws {
    self.init()
    for line in text.utf8.split(separator: UInt8(ascii: "\n")) {
      let words = line.split(separator: UInt8(ascii: " ")).map { String(Substring($0)) }
      switch words[0] {
      case "#": continue
      case "constant": constants.append(words[1...].joined(separator: " "))
      case "section": sections.append(Section(name: words[1]))
      default: try Self.parse(words, into: &sections[sections.count - 1])
      }
    }
  }

  var text: String {
    var lines = [Self.header, ""] + constants.map { "constant \($0)" }
    for section in sections {
      lines += ["", "section \(section.name)"]
      lines += section.limits.map { "limit \($0.key) \($0.value)" }.sorted()
      for entry in section.entries {
        let hash = String(hexadecimal: entry.stateHash)
        lines.append("\(entry.index) \(entry.time) \(hash) \(entry.summary)")
        if let change = entry.levelChange {
          lines.append("  level \(change.level.rawValue) \(change.isHeld)")
        }
        lines += entry.batches.map { "  > \($0.count) \($0.words.joined(separator: " "))" }
      }
    }
    return lines.joined(separator: "\n") + "\n"
  }

  private static func parse(_ words: [String], into section: inout Section) throws {
    let last = section.entries.count - 1
    switch words[0] {
    case "limit": section.limits[words[1]] = try number(words[2]) as Int
    case "level":
      let level = FeatureLevel(rawValue: try number(words[1]))
      section.entries[last].levelChange = LevelChange(level, isHeld: words[2] == "true")
    case ">":
      section.entries[last].batches.append(try Batch(words[2...], count: number(words[1])))
    default:
      var entry = Entry(index: try number(words[0]), time: try number(words[1]))
      entry.stateHash = try number(words[2], radix: 16)
      entry.summary = words[3...].joined(separator: " ")
      section.entries.append(entry)
    }
  }

  fileprivate static func number<Value: FixedWidthInteger>(
    _ word: String,
    radix: Int = 10
  ) throws -> Value {
    let value = Value(word, radix: radix)
    return try #require(value, "'\(word)' is not a number")
  }
}

extension RecordedLog.Batch {
  private static let maxPeriod = 64

  fileprivate init(_ words: ArraySlice<String>, count: Int) throws {
    self.init(bytes: [], count: count)
    for word in words {
      guard word != "@" else {
        counterOffsets.append(bytes.count)
        bytes += [0, 0]
        continue
      }
      let parts = word.split(separator: "*")
      let digits = parts[0].utf8.compactMap { UInt8(hexadecimalDigit: $0) }
      var run = stride(from: 0, to: digits.count, by: 2).map { digits[$0] << 4 | digits[$0 + 1] }
      let repeatCount: Int = try parts.count == 1 ? 1 : RecordedLog.number(String(parts[1]))
      let byteCount = run.count * repeatCount
      while run.count < byteCount { run += run }
      run.removeLast(run.count - byteCount)
      bytes += run
    }
  }

  fileprivate var words: [String] {
    var result: [String] = []
    var start = 0
    for offset in counterOffsets {
      result += words(in: start..<offset) + ["@"]
      start = offset + 2
    }
    return result + words(in: start..<bytes.count)
  }

  private func words(in range: Range<Int>) -> [String] {
    func hex(_ range: Range<Int>) -> String {
      bytes[range].map { String(hexadecimal: $0) }.joined()
    }
    var result: [String] = []
    var literalStart = range.lowerBound
    var position = range.lowerBound
    while position < range.upperBound {
      guard let (period, count) = run(in: position..<range.upperBound) else {
        position += 1
        continue
      }
      result += [hex(literalStart..<position), "\(hex(position..<(position + period)))*\(count)"]
      position += period * count
      literalStart = position
    }
    return (result + [hex(literalStart..<position)]).filter { !$0.isEmpty }
  }

  /// Returns the shortest pattern that repeats at the start of `range` often enough to abbreviate.
  private func run(in range: Range<Int>) -> (period: Int, count: Int)? {
    for period in 1...Self.maxPeriod {
      var end = range.lowerBound + period
      while end < range.upperBound, bytes[end] == bytes[end - period] { end += 1 }
      let count = (end - range.lowerBound) / period
      if count >= 4, count * period >= 24 { return (period, count) }
    }
    return nil
  }
}

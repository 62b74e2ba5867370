import RoostCLI
import RoostPlatform

/// Reads a line from a terminal, with the keys that people know from their shell.
///
/// What is typed is completed dimly from earlier lines; the right arrow takes it. Below stands how the command is used.
struct LineEditor {
  /// What came of a line.
  enum ReadResult {
    case line(String)
    /// Ctrl-C: the line is given up.
    case cancelled
    /// Ctrl-D on an empty line, or the end of the input.
    case end
  }

  private enum Key {
    case text(String)
    case enter, tab, backspace, delete, left, right, up, down, home, end
    case killToEnd, killToStart, killWord, clearScreen, cancel, endOfInput
    case unknown
  }

  private let terminal: LineTerminal
  private let prompt: String
  private let earlier: [String]
  private let style = Style.standardOutput
  private var before: [Character] = []
  private var after: [Character] = []
  /// Where the user is among the earlier lines, and what was typed before that.
  private var historyIndex: Int
  private var typed = ""
  private var pending: [UInt8] = []

  init(_ terminal: LineTerminal, prompt: String, earlier: [String]) {
    self.terminal = terminal
    self.prompt = prompt
    self.earlier = earlier
    historyIndex = earlier.count
  }

  mutating func read() async -> ReadResult {
    terminal.enableRawMode()
    defer { terminal.restore() }
    while true {
      draw()
      switch nextKey() {
      case .enter:
        finishDrawing()
        return .line(String(before + after))
      case .cancel:
        finishDrawing()
        return .cancelled
      case .endOfInput where before.isEmpty && after.isEmpty:
        finishDrawing()
        return .end
      case .tab: await complete()
      case let key: edit(key)
      }
    }
  }

  private mutating func edit(_ key: Key) {
    switch key {
    case .text(let text): before += text
    case .backspace: _ = before.popLast()
    case .delete, .endOfInput: if !after.isEmpty { after.removeFirst() }
    case .left: if let last = before.popLast() { after.insert(last, at: 0) }
    case .right:
      if after.isEmpty { before += suggestion } else { before.append(after.removeFirst()) }
    case .home: (before, after) = ([], before + after)
    case .end:
      before += after.isEmpty ? Array(suggestion) : after
      after = []
    case .killToEnd: after = []
    case .killToStart: before = []
    case .killWord:
      while before.last == " " { before.removeLast() }
      while let last = before.last, last != " ", last != "/" || before.count == 1 {
        before.removeLast()
      }
      if before.last == "/" { before.removeLast() }
    case .clearScreen: Output.write(Array("\u{1B}[H\u{1B}[2J".utf8))
    case .up: navigateHistory(-1)
    case .down: navigateHistory(1)
    case .enter, .tab, .cancel, .unknown: break
    }
  }

  /// Goes to the next earlier line, in one direction, that begins like what was typed.
  private mutating func navigateHistory(_ direction: Int) {
    if historyIndex == earlier.count { typed = String(before + after) }
    var next = historyIndex + direction
    while earlier.indices.contains(next), !earlier[next].hasPrefix(typed) { next += direction }
    guard next >= 0 else { return }
    historyIndex = min(next, earlier.count)
    before = Array(historyIndex < earlier.count ? earlier[historyIndex] : typed)
    after = []
  }

  /// How the newest earlier line that begins so goes on.
  private var suggestion: String {
    guard after.isEmpty, !before.isEmpty else { return "" }
    let line = String(before)
    let match = earlier.last { $0.hasPrefix(line) && $0.count > line.count }
    return match.map { String($0.dropFirst(before.count)) } ?? ""
  }

  private mutating func complete() async {
    let words = ShellWords.splitUnfinished(String(before))
    let found = await Completion(words).candidates()
    guard let first = found.first, let word = words.last else { return }
    let common = found.reduce(first) { $0.commonPrefix(with: $1) }
    if common.count > word.count {
      before += common.dropFirst(word.count)
      if found.count == 1, !common.hasSuffix("/") { before.append(" ") }
    } else if found.count > 1 {
      let shown = found.prefix(40).joined(separator: "  ")
      Output.write(Array("\r\u{1B}[J\(shown)\(found.count > 40 ? "  ..." : "")\n".utf8))
    }
  }

  // MARK: Drawing

  private func draw() {
    let line = String(before + after)
    let guess = suggestion
    var text =
      "\r\u{1B}[J" + style(.bold, prompt) + line + (guess.isEmpty ? "" : style(.dim, guess))
    var linesBelow = 0
    let width = Process.terminalWidth
    let length = prompt.count + line.count + guess.count
    if length < width, let usage = Self.usage(of: line) {
      let indent = String(repeating: " ", count: prompt.count)
      text += "\n" + style(.dim, String((indent + usage).prefix(width - 1)))
      linesBelow = 1
    }
    if linesBelow > 0 { text += "\u{1B}[A" }
    // To the cursor, from the beginning of the line.
    let column = prompt.count + before.count
    text += "\r" + (column > 0 ? "\u{1B}[\(column)C" : "")
    Output.write(Array(text.utf8))
  }

  private func finishDrawing() {
    Output.write(Array("\r\u{1B}[J\(style(.bold, prompt))\(String(before + after))\n".utf8))
  }

  /// The first line of a command's help, without what everybody knows.
  private static func usage(of line: String) -> String? {
    guard let name = line.split(separator: " ").first, let command = CLICommand.named(String(name))
    else { return nil }
    let first = command.help.prefix { $0 != "\n" }
    return first.hasPrefix("usage: kvctl ") ? String(first.dropFirst(13)) : nil
  }

  // MARK: Keys

  private mutating func nextKey() -> Key {
    while true {
      if let key = parseKey() { return key }
      let more = terminal.readKeys()
      if more.isEmpty { return before.isEmpty && after.isEmpty ? .endOfInput : .enter }
      pending += more
    }
  }

  private static let controls: [UInt8: Key] = [
    1: .home, 2: .left, 3: .cancel, 4: .endOfInput, 5: .end, 6: .right, 8: .backspace, 9: .tab,
    10: .enter, 11: .killToEnd, 12: .clearScreen, 13: .enter, 14: .down, 16: .up, 21: .killToStart,
    23: .killWord, 127: .backspace,
  ]

  private static let sequences: [String: Key] = [
    "[A": .up, "[B": .down, "[C": .right, "[D": .left, "[H": .home, "[F": .end, "OA": .up,
    "OB": .down, "OC": .right, "OD": .left, "OH": .home, "OF": .end, "[1~": .home, "[4~": .end,
    "[3~": .delete,
  ]

  /// Takes a key from what has come; nil if its bytes are not all there.
  private mutating func parseKey() -> Key? {
    guard let first = pending.first else { return nil }
    if first == 27 {
      guard pending.count > 2 else {
        // A lone escape, or the beginning of a sequence that comes in one piece.
        pending = []
        return .unknown
      }
      let end = pending.dropFirst(2).firstIndex { (64...126).contains($0) } ?? pending.count - 1
      let sequence = String(decoding: pending[1...end], as: UTF8.self)
      pending.removeFirst(end + 1)
      return Self.sequences[sequence] ?? .unknown
    }
    if first < 32 || first == 127 {
      pending.removeFirst()
      return Self.controls[first] ?? .unknown
    }
    let byteCount = first < 0x80 ? 1 : first < 0xE0 ? 2 : first < 0xF0 ? 3 : 4
    guard pending.count >= byteCount else { return nil }
    defer { pending.removeFirst(byteCount) }
    return .text(String(decoding: pending.prefix(byteCount), as: UTF8.self))
  }
}

extension String {
  fileprivate func commonPrefix(with other: String) -> String {
    String(zip(self, other).prefix { $0 == $1 }.map(\.0))
  }
}

import RoostCLI
import RoostPlatform

/// A line editor with readline-style key bindings.
///
/// The editor shows a dimmed suggestion from the history, which the user can accept with the right
/// arrow key. It also shows the command's usage below the input line.
struct LineEditor {
  enum ReadResult {
    case line(String)
    /// The user discarded the line with Ctrl-C.
    case cancelled
    /// The user pressed Ctrl-D on an empty line, or the input reached EOF.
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
  private let history: [String]
  private let style = Style.standardOutput
  private var beforeCursor: [Character] = []
  private var afterCursor: [Character] = []
  /// The index of the displayed history entry, or `history.count` for the new line.
  private var historyIndex: Int
  private var searchPrefix = ""
  private var pendingInput: [UInt8] = []

  init(_ terminal: LineTerminal, prompt: String, history: [String]) {
    self.terminal = terminal
    self.prompt = prompt
    self.history = history
    historyIndex = history.count
  }

  mutating func read() async -> ReadResult {
    terminal.enableRawMode()
    defer { terminal.restore() }
    while true {
      draw()
      switch nextKey() {
      case .enter:
        finishDrawing()
        return .line(String(beforeCursor + afterCursor))
      case .cancel:
        finishDrawing()
        return .cancelled
      case .endOfInput where beforeCursor.isEmpty && afterCursor.isEmpty:
        finishDrawing()
        return .end
      case .tab: await complete()
      case let key: edit(key)
      }
    }
  }

  private mutating func edit(_ key: Key) {
    switch key {
    case .text(let text): beforeCursor += text
    case .backspace: _ = beforeCursor.popLast()
    case .delete, .endOfInput: if !afterCursor.isEmpty { afterCursor.removeFirst() }
    case .left: if let last = beforeCursor.popLast() { afterCursor.insert(last, at: 0) }
    case .right:
      if afterCursor.isEmpty {
        beforeCursor += suggestion
      } else {
        beforeCursor.append(afterCursor.removeFirst())
      }
    case .home: (beforeCursor, afterCursor) = ([], beforeCursor + afterCursor)
    case .end:
      beforeCursor += afterCursor.isEmpty ? Array(suggestion) : afterCursor
      afterCursor = []
    case .killToEnd: afterCursor = []
    case .killToStart: beforeCursor = []
    case .killWord:
      while beforeCursor.last == " " { beforeCursor.removeLast() }
      while let last = beforeCursor.last, last != " ", last != "/" || beforeCursor.count == 1 {
        beforeCursor.removeLast()
      }
      if beforeCursor.last == "/" { beforeCursor.removeLast() }
    case .clearScreen: Output.write(Array("\u{1B}[H\u{1B}[2J".utf8))
    case .up: navigateHistory(-1)
    case .down: navigateHistory(1)
    case .enter, .tab, .cancel, .unknown: break
    }
  }

  /// Moves to the nearest history entry in `direction` that starts with the typed text.
  private mutating func navigateHistory(_ direction: Int) {
    if historyIndex == history.count { searchPrefix = String(beforeCursor + afterCursor) }
    var next = historyIndex + direction
    while history.indices.contains(next), !history[next].hasPrefix(searchPrefix) {
      next += direction
    }
    guard next >= 0 else { return }
    historyIndex = min(next, history.count)
    beforeCursor = Array(historyIndex < history.count ? history[historyIndex] : searchPrefix)
    afterCursor = []
  }

  /// The remainder of the most recent history entry that starts with the current line.
  private var suggestion: String {
    guard afterCursor.isEmpty, !beforeCursor.isEmpty else { return "" }
    let line = String(beforeCursor)
    let match = history.last { $0.hasPrefix(line) && $0.count > line.count }
    return match.map { String($0.dropFirst(beforeCursor.count)) } ?? ""
  }

  private mutating func complete() async {
    let words = ShellWords.splitUnfinished(String(beforeCursor))
    let candidates = await Completion(words).candidates()
    guard let first = candidates.first, let word = words.last else { return }
    let sharedPrefix = candidates.reduce(first) { $0.commonPrefix(with: $1) }
    if sharedPrefix.count > word.count {
      beforeCursor += sharedPrefix.dropFirst(word.count)
      if candidates.count == 1, !sharedPrefix.hasSuffix("/") { beforeCursor.append(" ") }
    } else if candidates.count > 1 {
      let listing = candidates.prefix(40).joined(separator: "  ")
      Output.write(Array("\r\u{1B}[J\(listing)\(candidates.count > 40 ? "  ..." : "")\n".utf8))
    }
  }

  // MARK: Drawing

  private func draw() {
    let line = String(beforeCursor + afterCursor)
    let suggestedText = suggestion
    var text =
      "\r\u{1B}[J" + style(.bold, prompt) + line
      + (suggestedText.isEmpty ? "" : style(.dim, suggestedText))
    var linesBelow = 0
    let width = Process.terminalWidth
    let length = prompt.count + line.count + suggestedText.count
    if length < width, let usage = Self.usage(of: line) {
      let indent = String(repeating: " ", count: prompt.count)
      text += "\n" + style(.dim, String((indent + usage).prefix(width - 1)))
      linesBelow = 1
    }
    if linesBelow > 0 { text += "\u{1B}[A" }
    // Position the cursor relative to the start of the line.
    let column = prompt.count + beforeCursor.count
    text += "\r" + (column > 0 ? "\u{1B}[\(column)C" : "")
    Output.write(Array(text.utf8))
  }

  private func finishDrawing() {
    Output.write(
      Array("\r\u{1B}[J\(style(.bold, prompt))\(String(beforeCursor + afterCursor))\n".utf8)
    )
  }

  /// Returns the command's first usage line, without the `usage: kvctl` prefix.
  private static func usage(of line: String) -> String? {
    guard let name = line.split(separator: " ").first, let command = CLICommand.named(String(name))
    else { return nil }
    let first = command.help.prefix { $0 != "\n" }
    return first.hasPrefix("usage: kvctl ") ? String(first.dropFirst(13)) : nil
  }

  // MARK: Key decoding

  private mutating func nextKey() -> Key {
    while true {
      if let key = parseKey() { return key }
      let bytes = terminal.readKeys()
      if bytes.isEmpty { return beforeCursor.isEmpty && afterCursor.isEmpty ? .endOfInput : .enter }
      pendingInput += bytes
    }
  }

  private static let controlKeys: [UInt8: Key] = [
    1: .home, 2: .left, 3: .cancel, 4: .endOfInput, 5: .end, 6: .right, 8: .backspace, 9: .tab,
    10: .enter, 11: .killToEnd, 12: .clearScreen, 13: .enter, 14: .down, 16: .up, 21: .killToStart,
    23: .killWord, 127: .backspace,
  ]

  private static let escapeSequences: [String: Key] = [
    "[A": .up, "[B": .down, "[C": .right, "[D": .left, "[H": .home, "[F": .end, "OA": .up,
    "OB": .down, "OC": .right, "OD": .left, "OH": .home, "OF": .end, "[1~": .home, "[4~": .end,
    "[3~": .delete,
  ]

  /// Decodes the next key from the buffered input, or returns `nil` if more bytes are needed.
  private mutating func parseKey() -> Key? {
    guard let first = pendingInput.first else { return nil }
    if first == 27 {
      guard pendingInput.count > 2 else {
        // Escape sequences are assumed to arrive in a single read, so discard anything shorter.
        pendingInput = []
        return .unknown
      }
      let end =
        pendingInput.dropFirst(2).firstIndex { (64...126).contains($0) } ?? pendingInput.count - 1
      let sequence = String(decoding: pendingInput[1...end], as: UTF8.self)
      pendingInput.removeFirst(end + 1)
      return Self.escapeSequences[sequence] ?? .unknown
    }
    if first < 32 || first == 127 {
      pendingInput.removeFirst()
      return Self.controlKeys[first] ?? .unknown
    }
    let byteCount = first < 0x80 ? 1 : first < 0xE0 ? 2 : first < 0xF0 ? 3 : 4
    guard pendingInput.count >= byteCount else { return nil }
    defer { pendingInput.removeFirst(byteCount) }
    return .text(String(decoding: pendingInput.prefix(byteCount), as: UTF8.self))
  }
}

extension String {
  fileprivate func commonPrefix(with other: String) -> String {
    String(zip(self, other).prefix { $0 == $1 }.map(\.0))
  }
}

import RoostValues

/// The first place where two states of an application's state machine differ.
struct StateDifference: CustomStringConvertible {
  /// The most characters of a value to include in a message.
  private static let maxExcerptLength = 160

  /// The property that differs, or a description of what else does.
  let subject: String
  let expected: String
  let actual: String

  var description: String { "\(subject) is \(actual) instead of \(expected)" }

  init(_ subject: String, expected: String, actual: String) {
    self.subject = subject
    // Skip a long common prefix, so that the excerpts show the difference.
    let commonLength = zip(expected, actual).prefix { $0 == $1 }.count
    let start = commonLength > Self.maxExcerptLength / 2 ? commonLength - 30 : 0
    self.expected = Self.excerpt(of: expected, from: start)
    self.actual = Self.excerpt(of: actual, from: start)
  }

  /// Returns a part of `text` that is short enough for a message.
  static func excerpt(of text: String, from start: Int = 0) -> String {
    let rest = text.dropFirst(start)
    let isCut = rest.dropFirst(maxExcerptLength).first != nil
    return (start > 0 ? "..." : "") + rest.prefix(maxExcerptLength) + (isCut ? "..." : "")
  }

  /// Compares two snapshots, each of which is sorted.
  static func between(parts expected: [[UInt8]], and actual: [[UInt8]]) -> StateDifference? {
    guard expected.count == actual.count else {
      return Self("the number of parts", expected: "\(expected.count)", actual: "\(actual.count)")
    }
    guard let (left, right) = zip(expected, actual).first(where: { $0 != $1 }) else { return nil }
    return Self("a snapshot part", expected: text(of: left), actual: text(of: right))
  }

  /// Returns encoded data as text if it is readable, or otherwise as a list of bytes.
  static func text(of bytes: [UInt8]) -> String {
    guard bytes.allSatisfy({ $0 >= 32 }), let text = String(validating: bytes, as: UTF8.self),
      !text.isEmpty
    else { return "\(bytes)" }
    return text
  }

  /// Compares two values with `==` if they have it, or otherwise property by property.
  ///
  /// Class instances and closures are ignored, because they can't be compared by value.
  static func between(_ expected: Any, and actual: Any, at path: String = "") -> StateDifference? {
    let left = Mirror(reflecting: expected)
    let right = Mirror(reflecting: actual)
    guard left.displayStyle != .class else { return nil }
    func wholeValue() -> StateDifference {
      let subject = path.isEmpty ? "the state" : "`\(path)`"
      return Self(subject, expected: describe(expected), actual: describe(actual))
    }
    guard left.subjectType == right.subjectType else { return wholeValue() }
    let isDifferent = (expected as? any Equatable)?.differs(from: actual)
    guard isDifferent != false else { return nil }
    // Don't point into the private properties of a type such as `Date`.
    let isOpaque = left.displayStyle == .struct && !path.isEmpty && !(expected is any EntryList)
    if isDifferent == true, isOpaque || left.displayStyle == .set { return wholeValue() }
    let leftChildren = children(of: expected)
    let rightChildren = children(of: actual)
    guard leftChildren.map(\.label) == rightChildren.map(\.label) else { return wholeValue() }
    for (leftChild, rightChild) in zip(leftChildren, rightChildren) {
      let childPath = path.isEmpty ? String(leftChild.label.dropFirst()) : path + leftChild.label
      if let difference = between(leftChild.value, and: rightChild.value, at: childPath) {
        return difference
      }
    }
    let isOtherCase =
      left.displayStyle == .enum && leftChildren.isEmpty && "\(expected)" != "\(actual)"
    return isDifferent == true || isOtherCase ? wholeValue() : nil
  }

  /// Returns a value's properties or elements in a canonical order, labeled with path components.
  private static func children(of value: Any) -> [(label: String, value: Any)] {
    let mirror = Mirror(reflecting: value)
    if mirror.displayStyle != .optional, let list = value as? any EntryList {
      return list.reflectedEntries.map { ("[\(String(reflecting: $0.key))]", $0.value) }
        .sorted { $0.label < $1.label }
    }
    return mirror.children.enumerated().map { index, child in
      if mirror.displayStyle == .optional { return ("?", child.value) }
      return (child.label.map { ".\($0)" } ?? "[\(index)]", child.value)
    }
  }

  private static func describe(_ value: Any) -> String {
    guard Mirror(reflecting: value).displayStyle != .optional, let list = value as? any EntryList
    else { return "\(value)" }
    let entries = list.reflectedEntries.map { "\(String(reflecting: $0.key)): \($0.value)" }
    return entries.isEmpty ? "[:]" : "[" + entries.sorted().joined(separator: ", ") + "]"
  }
}

/// A map whose layout in memory says nothing about its contents.
private protocol EntryList {
  var reflectedEntries: [(key: Any, value: Any)] { get }
}

extension Dictionary: EntryList {
  fileprivate var reflectedEntries: [(key: Any, value: Any)] { map { ($0.key, $0.value) } }
}

extension SortedMap: EntryList {
  fileprivate var reflectedEntries: [(key: Any, value: Any)] { map { ($0.key, $0.value) } }
}

extension Equatable {
  /// Returns whether `other` is a different value, which is unknown if this one contains a NaN.
  fileprivate func differs(from other: Any) -> Bool {
    let copy = self
    return self == copy && self != other as? Self
  }
}

import RoostBase
import RoostWire

/// A seeded source of keys, values, numbers, and IDs, which it combines by expanding a ``Grammar``.
///
/// Data never contains a space or ``separator``, so the grammars can use them as delimiters.
final class InputGenerator {
  /// A kind of ID that the server assigns.
  enum IDKind { case session, lease, fencingToken, cursor }

  static let separator: UInt8 = 0x1E

  private static let extremes: [UInt64] = [
    0, 1, 255, 256, 65_535, 65_536, 1 << 31 - 1, 1 << 31, 1 << 32 - 1, 1 << 32, 1 << 53,
    1 << 63 - 1, 1 << 63, 1 << 63 + 1, .max - 1, .max, .max / 2000, .max / 2_000_000_000,
  ]
  private static let countLimits = [
    1, 8, 16, 64, 128, 200, 512, 1024, 4096, CommandLimits.maxTransactionSize, 32_768, 65_534,
  ]
  private static let sizeLimits = [
    1, 256, 1024, 4096, 8192, 16 << 10, 64 << 10, 256 << 10, 1 << 20, CommandLimits.valueByteCount,
  ]

  var random: SplitMix64
  /// The sender of the current request.
  var user = FuzzUser.anonymous
  var revision: UInt64 = 0
  var clusterTime: UInt64 = 0
  /// Whether the current request may keep its connection from serving further requests.
  var isLastRequest = false
  /// The last sequence number used in each session.
  var sequences: [UInt64: UInt64] = [:]

  private let scale: Int
  /// The approximate number of bytes that the current request may still grow by.
  private var fuel = 0
  private var depth = 0
  /// Whether to avoid invalid and large values, one of which would spoil a long list.
  private var isTame = false
  private var isJSON = false
  private var nestedBytes: [UInt8] = []
  private var prefixOwner = FuzzUser.alice
  private var ids: [IDKind: [(owner: FuzzUser, id: UInt64)]] = [:]
  private var scriptHashes = [SHA1.hexDigest(of: [])]

  /// Creates a generator whose values have at most about `scale` bytes.
  init(random: SplitMix64, scale: Int) {
    self.random = random
    self.scale = scale
  }

  func beginRequest(by user: FuzzUser) {
    self.user = user
    fuel = 6 * scale
    isLastRequest = false
  }

  // MARK: Choices

  func below(_ bound: Int) -> Int { Int(random.below(UInt64(bound))) }
  func oneIn(_ count: Int) -> Bool { below(count) == 0 }
  func pick<Value>(_ values: [Value]) -> Value { values[below(values.count)] }

  /// Returns whether to make an unusual choice, which happens once in `count` calls.
  func rarely(_ count: Int) -> Bool { !isTame && fuel > 0 && oneIn(count) }

  /// Returns one of the limits that is at most `maximum`, or one of its neighbors.
  private func boundary(of limits: [Int], upTo maximum: Int) -> Int {
    pick(limits.filter { $0 <= max(maximum, 1) }) + below(3) - 1
  }

  func size() -> Int { boundary(of: Self.sizeLimits, upTo: scale) }
  func number() -> UInt64 { rarely(5) ? pick(Self.extremes) : UInt64(1 + below(100)) }

  func recentRevision() -> UInt64 {
    rarely(8) ? number() : revision + 1 - min(revision, UInt64(pick([0, 1, 1, 1, 2, 5, 50])))
  }

  /// Returns a few elements or, rarely, a number near a limit, which may all be the same.
  func list<Element>(_ element: () -> Element) -> [Element] {
    let count = rarely(12) ? boundary(of: Self.countLimits, upTo: scale / 16) : 1 + below(3)
    let wasTame = isTame
    let fuelBefore = fuel
    let isRepeated = count > 3 && oneIn(2)
    isTame = wasTame || count > 3 && !isRepeated
    defer { isTame = wasTame }
    var elements = count == 0 ? [] : [element()]
    let cost = fuelBefore - fuel
    while elements.count < count, fuel > 0 {
      elements.append(isRepeated ? elements[0] : element())
      fuel -= isRepeated ? cost + 1 : 1
    }
    return elements
  }

  // MARK: Data

  /// Returns the user whose data to address, which is usually the sender.
  private func target() -> FuzzUser {
    rarely(7) || user.dataOwner.secret.isEmpty ? pick([.alice, .bob, .carol]) : user.dataOwner
  }

  /// Pads `bytes` to `count` bytes, and charges the request for them.
  private func padded(_ bytes: [UInt8], to count: Int) -> [UInt8] {
    fuel -= max(count, bytes.count)
    guard count > bytes.count else { return bytes }
    let filler: UInt8 = pick([120, 120, 120, 57, 47, 34, 0, 255])
    return bytes + [UInt8](repeating: filler, count: count - bytes.count)
  }

  func prefix() -> [UInt8] {
    prefixOwner = target()
    return rarely(30) ? [] : Array("\(prefixOwner)/\(pick(["", "", "k", "k1"]))".utf8)
  }

  /// Returns the end of a range that starts at the last prefix.
  func prefixEnd() -> [UInt8] { rarely(10) ? pick([[0], key()]) : Array("\(prefixOwner)0".utf8) }

  func key() -> [UInt8] {
    let owner = target()
    var key = Array("\(rarely(16) ? "redis/\(owner.database)/" : "")\(owner)/".utf8)
    key += oneIn(8) ? user.secret : Array("k\(below(isTame || oneIn(8) ? 2000 : 6))".utf8)
    if rarely(30) { key += pick([[0], [255, 255], [13, 10], Array("/../%*\\\"é".utf8)]) }
    if rarely(100) { return [] }
    // Redis reserves 32 bytes of a key for its prefix.
    return padded(key, to: rarely(25) ? boundary(of: [256, 1024, 8160, 8192], upTo: scale) : 0)
  }

  /// Returns a new key of almost the maximum length, which the sender may read.
  func longKey() -> [UInt8] { padded(Array("\(user.dataOwner)/\(random.next())".utf8), to: 8000) }

  func lockName() -> [UInt8] {
    let name = Array("\(target())/l\(below(isTame ? 100 : 2))".utf8)
    return padded(oneIn(8) ? name + user.secret : name, to: rarely(25) ? 1023 + below(3) : 0)
  }

  func value() -> [UInt8] {
    if oneIn(4) { return padded(oneIn(8) ? [] : decimal(), to: 0) }
    return padded(user.secret, to: rarely(6) ? size() : below(40))
  }

  private func decimal() -> [UInt8] {
    let value = number()
    return Array((rarely(20) ? "-\(value)" : "\(Int64(bitPattern: value))").utf8)
  }

  func record(_ id: UInt64, as kind: IDKind, of owner: FuzzUser) {
    ids[kind, default: []].append((owner.dataOwner, id))
  }

  /// Returns an ID that the server recently gave to the sender or, sometimes, to another user.
  func id(_ kind: IDKind) -> UInt64 {
    let owner = target()
    let recent = ids[kind, default: []].suffix(256).filter { $0.owner == owner }
    guard !recent.isEmpty, !rarely(16) else { return number() }
    return pick(Array(recent.suffix(2)) + [recent[0]]).id
  }

  // MARK: Expanding grammars

  /// Returns a random expansion of a rule or terminal.
  func expand(_ symbol: String) -> [UInt8] {
    if let choices = Grammar.rules[symbol] { return expand(choices) }
    switch symbol {
    case "key": return key()
    case "value": return value()
    case "prefix": return prefix()
    case "prefixEnd": return prefixEnd()
    case "lock": return lockName()
    case "int": return decimal()
    case "size": return Array("\(size())".utf8)
    case "revision": return Array("\(Int64(bitPattern: recentRevision()))".utf8)
    case "lease": return Array("\(id(.lease))".utf8)
    case "fencingToken": return Array("\(id(.fencingToken))".utf8)
    case "cursor": return Array("\(id(.cursor))".utf8)
    case "sha": return pick(Array(scriptHashes.suffix(6)))
    case "user": return Array("\(target())".utf8)
    case "token": return Array((user.token ?? "guess").utf8)
    case "secret": return user.secret
    case "database": return Array("\(user.database)".utf8)
    case "_": return nestedBytes
    case "body": return [Self.separator]
    case "crlf": return [13, 10]
    case "lt": return [UInt8(ascii: "<")]
    case "gt": return [UInt8(ascii: ">")]
    case "last":
      isLastRequest = true
      return []
    default: preconditionFailure("undefined grammar symbol \(symbol)")
    }
  }

  private func expand(_ choices: Grammar.Choices) -> [UInt8] {
    depth += 1
    defer { depth -= 1 }
    var output: [UInt8] = []
    for term in fuel <= 0 || depth > 10 + below(12) ? choices[0] : pick(choices) {
      fuel -= 2
      switch term {
      case .literal(let bytes): output += bytes
      case .symbol(let name): output += expand(name)
      case .function(let name, let arguments, let content):
        output +=
          arguments.isEmpty ? apply(name, to: content) : encodeEtcd(name, arguments, content)
      }
    }
    return output
  }

  private func apply(_ function: String, to content: Grammar.Choices) -> [UInt8] {
    switch function {
    case "": return expand(content)
    case "?": return oneIn(3) ? expand(content) : []
    case "rare": return rarely(16) ? expand(content) : []
    case "*": return Array(list { expand(content) }.joined())
    case ",": return Array(list { expand(content) }.joined(separator: ",".utf8))
    case "nest":
      let wrapper = [pick(Array(content.dropFirst()))]
      let levels = rarely(4) ? boundary(of: Self.countLimits, upTo: min(scale / 16, 4096)) : 2
      nestedBytes = expand([content[0]])
      for _ in 0..<levels { nestedBytes = expand(wrapper) }
      return nestedBytes
    case "json":
      isJSON = true
      defer { isJSON = false }
      return expand(content)
    case "url": return escape(expand(content), keeping: "/") { "%" + String(hexadecimal: $0) }
    case "quote": return quoted(expand(content))
    case "hex": return Array(String(integer(expand(content)), radix: 16).utf8)
    case "arguments":
      let words = expand(content).split(separator: 32, omittingEmptySubsequences: false)
      let escaped = words.map {
        escape(Array($0), keeping: "/*") { "\\\($0 / 100)\(twoDigits($0))" }
      }
      return [39] + escaped.joined(separator: "','".utf8) + [39]
    case "source":
      let source = expand(content).map { $0 == 32 ? 9 : $0 }
      scriptHashes.append(SHA1.hexDigest(of: source))
      return source
    default: preconditionFailure("undefined grammar function \(function)")
    }
  }

  private func twoDigits(_ byte: UInt8) -> String { "\(byte / 10 % 10)\(byte % 10)" }

  /// Replaces each byte other than a letter, a digit, or one of `safe`.
  private func escape(_ bytes: [UInt8], keeping safe: String, _ code: (UInt8) -> String) -> [UInt8]
  {
    var output: [UInt8] = []
    for byte in bytes {
      if (byte | 32) &- 97 < 26 || byte &- 48 < 10 || safe.utf8.contains(byte) {
        output.append(byte)
      } else {
        output += code(byte).utf8
      }
    }
    return output
  }

  private func quoted(_ bytes: [UInt8]) -> [UInt8] {
    [34] + escape(bytes, keeping: "/- ") { "\\u00" + String(hexadecimal: $0) } + [34]
  }

  private func integer(_ digits: [UInt8]) -> UInt64 {
    UInt64(truncatingIfNeeded: Int128(String(decoding: digits, as: UTF8.self)) ?? 0)
  }

  /// Encodes an etcd call or field as Protobuf, or as JSON with a trailing comma.
  private func encodeEtcd(
    _ kind: String,
    _ arguments: [String],
    _ content: Grammar.Choices
  )
    -> [UInt8]
  {
    func message() -> [UInt8] {
      isJSON ? [123] + expand(content).dropLast() + [125] : expand(content)
    }
    guard let field = UInt64(arguments[0]) else {
      if kind == "stream" { isLastRequest = true }
      if isJSON { return Array("/v3/\(arguments[1])".utf8) + [Self.separator] + message() }
      var output = Array(arguments[0].utf8) + [Self.separator]
      for body in kind == "stream" ? list(message) : [message()] {
        output += [0] + [UInt8](bigEndian: body.count, byteCount: 4) + body
      }
      return output
    }
    if kind == "flag", !oneIn(4) { return [] }
    let values = kind == "list" ? list(message) : [kind == "single" ? message() : []]
    guard isJSON else {
      if kind == "flag" || kind == "int" {
        return [UInt8](varint: field << 3)
          + [UInt8](varint: kind == "flag" ? 1 : integer(expand(content)))
      }
      return (kind == "list" || kind == "single" ? values : [expand(content)]).flatMap {
        [UInt8](varint: field << 3 | 2) + [UInt8](varint: UInt64($0.count)) + $0
      }
    }
    let json: [UInt8] =
      switch kind {
      case "flag": Array("true".utf8)
      case "int": expand(content)
      case "text": quoted(expand(content))
      case "bytes": Array("\"\(Base64.encode(expand(content)))\"".utf8)
      case "message": message()
      default: [91] + values.joined(separator: [44]) + [93]
      }
    return Array("\"\(arguments[1])\":".utf8) + json + [44]
  }

  /// Corrupts, removes, or repeats a few bytes.
  func mutated(_ original: [UInt8]) -> [UInt8] {
    var bytes = original
    for _ in 0...below(3) where !bytes.isEmpty {
      let start = below(oneIn(2) ? bytes.count : min(bytes.count, 128))
      let range = start..<min(start + 1 + below(8), bytes.count)
      switch below(6) {
      case 0: bytes[start] ^= 1 << below(8)
      case 1: bytes[start] = pick([0, 1, 10, 13, 45, 127, 128, 255])
      case 2: bytes.removeSubrange(range)
      case 3: bytes.insert(contentsOf: Array(bytes[range]), at: start)
      case 4: bytes.replaceSubrange(range, with: "\(pick(Self.extremes))".utf8)
      default: bytes.replaceSubrange(range, with: range.map { _ in 255 })
      }
    }
    return bytes
  }
}

extension [UInt8] {
  init(bigEndian value: Int, byteCount: Int) {
    self = (0..<byteCount).reversed().map { UInt8(truncatingIfNeeded: value >> (8 * $0)) }
  }

  init(varint value: UInt64) {
    self = value < 128 ? [UInt8(value)] : [UInt8(value & 127) | 128] + Self(varint: value >> 7)
  }
}

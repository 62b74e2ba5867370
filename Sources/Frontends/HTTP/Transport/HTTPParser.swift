import RoostBase

/// A request with its whole body.
struct HTTPRequest: Equatable, Sendable {
  var head: HTTPHead
  var body: [UInt8] = []
}

/// Cuts the bytes of a connection into requests.
///
/// A head stays with the caller until it is complete. A body is taken as it comes and kept here, so that no byte is
/// looked at twice however small the pieces are.
struct HTTPParser: Sendable {
  private enum State: Sendable {
    case head
    case body(missing: Int)
    case chunkSize
    case chunk(missing: Int)
    case chunkEnd
    case end
  }

  private var expected = State.head
  /// How many bytes at the front of the input are known not to hold the end of a head.
  private var searchedByteCount = 0
  private var request = HTTPRequest(head: HTTPHead())
  private let headByteLimit: Int
  private let bodyByteLimit: Int
  private let hosts: HostValidator

  /// Whether a client waits to be told to send its body.
  private(set) var needsContinue = false

  init(_ settings: HTTPConfiguration) {
    headByteLimit = settings.headByteLimit
    bodyByteLimit = settings.bodyByteLimit
    hosts = HostValidator(names: settings.hosts)
  }

  var heldByteCount: Int { request.body.count }

  /// Whether a part of a request has been taken.
  var hasPartialRequest: Bool { if case .head = expected { false } else { true } }

  /// Takes the next request from `input`, from `place` on, or as much of it as there is.
  mutating func next(
    in input: borrowing Span<UInt8>,
    from place: inout Int
  ) throws(HTTPError) -> HTTPRequest? {
    while true {
      switch expected {
      case .head:
        guard try parseHead(from: input, &place) else { return nil }
      case .body(let missing):
        let count = readBodyBytes(missing, from: input, &place)
        expected = count == missing ? .end : .body(missing: missing - count)
        guard count == missing else { return nil }
      case .chunkSize:
        guard try parseChunkSize(from: input, &place) else { return nil }
      case .chunk(let missing):
        let count = readBodyBytes(missing, from: input, &place)
        expected = count == missing ? .chunkEnd : .chunk(missing: missing - count)
        guard count == missing else { return nil }
      case .chunkEnd:
        guard try parseLineEnd(from: input, &place) else { return nil }
        expected = .chunkSize
      case .end:
        let complete = request
        request = HTTPRequest(head: HTTPHead())
        expected = .head
        needsContinue = false
        return complete
      }
    }
  }

  /// Notes that the client was told to send its body.
  mutating func didContinue() { needsContinue = false }

  private mutating func parseHead(
    from input: borrowing Span<UInt8>,
    _ place: inout Int
  ) throws(HTTPError) -> Bool {
    let limit = min(input.count, place + headByteLimit)
    // The end may have begun with the last three bytes that were searched.
    var end = place + max(searchedByteCount - 3, 0)
    while end + 4 <= limit, !Self.isHeadEnd(input, end) { end += 1 }
    guard end + 4 <= limit else {
      guard input.count - place < headByteLimit else {
        throw HTTPError(.headTooLarge, "the request line and its fields are over 16 KiB")
      }
      searchedByteCount = input.count - place
      return false
    }
    searchedByteCount = 0
    let head = try HTTPHead(input.extracting(place..<end).copied())
    place = end + 4
    try hosts.check(head)
    guard head.contentLength <= bodyByteLimit else { throw bodyTooLarge }
    request.head = head
    needsContinue = head.expectsContinue && head.hasBody
    expected =
      head.isChunked
      ? .chunkSize : head.contentLength > 0 ? .body(missing: head.contentLength) : .end
    return true
  }

  private static func isHeadEnd(_ input: borrowing Span<UInt8>, _ place: Int) -> Bool {
    input[place] == 13 && input[place + 1] == 10 && input[place + 2] == 13
      && input[place + 3] == 10
  }

  private var bodyTooLarge: HTTPError {
    HTTPError(.contentTooLarge, "the body is over the limit of \(bodyByteLimit) bytes")
  }

  private mutating func readBodyBytes(
    _ missing: Int,
    from input: borrowing Span<UInt8>,
    _ place: inout Int
  ) -> Int {
    let count = min(missing, input.count - place)
    request.body.append(contentsOf: input.extracting(place..<(place + count)))
    place += count
    return count
  }

  /// Takes the line before a chunk: its size in hexadecimal digits and nothing else; 0 ends the body.
  private mutating func parseChunkSize(
    from input: borrowing Span<UInt8>,
    _ place: inout Int
  ) throws(HTTPError) -> Bool {
    var size = 0
    var end = place
    while end < input.count, let digit = UInt8(hexadecimalDigit: input[end]) {
      size = size << 4 | Int(digit)
      end += 1
      guard end - place <= 8 else { throw .malformed("the size of a chunk has too many digits") }
    }
    guard end < input.count else { return false }
    guard end > place else { throw .malformed("a chunk does not begin with its size") }
    guard try parseLineEnd(from: input, &end) else { return false }
    if size == 0 {
      // Fields behind the last chunk could change what the head has said, so there are none.
      guard try parseLineEnd(from: input, &end) else { return false }
      expected = .end
    } else {
      guard request.body.count + size <= bodyByteLimit else { throw bodyTooLarge }
      expected = .chunk(missing: size)
    }
    place = end
    return true
  }

  private func parseLineEnd(
    from input: borrowing Span<UInt8>,
    _ place: inout Int
  ) throws(HTTPError) -> Bool {
    for (offset, byte) in [UInt8(13), 10].enumerated() {
      guard place + offset < input.count else { return false }
      guard input[place + offset] == byte else {
        throw .malformed("a chunk does not end with CR LF")
      }
    }
    place += 2
    return true
  }
}

import RoostBase
import RoostWire

/// A request with its fully buffered body.
struct HTTPRequest: Equatable, Sendable {
  var head: HTTPHead
  var body: [UInt8] = []
}

/// An incremental HTTP/1.1 request parser.
///
/// The head stays in the caller's buffer until it is complete. Body bytes are consumed and buffered
/// as they arrive, so parsing takes linear time however the input is fragmented.
struct HTTPParser: Sendable {
  enum Event {
    /// A request head, after which parsing stops until ``HTTPParser/acceptBody(limit:)`` or
    /// ``HTTPParser/discardRequest()`` is called.
    case head(HTTPHead)
    case request(HTTPRequest)
  }

  private enum State: Sendable {
    case head
    case awaitingGate
    case body(remaining: Int)
    case chunkSize
    case chunk(remaining: Int)
    case chunkEnd
    case end
  }

  private var state = State.head
  /// The number of input bytes already searched for the end of the head.
  private var searchedByteCount = 0
  /// The size of the most recent head.
  private(set) var headByteCount = 0
  private var request = HTTPRequest(head: HTTPHead())
  private let headByteLimit: Int
  private var bodyByteLimit = 0

  /// Whether the client is waiting for a `100 Continue` response.
  private(set) var needsContinue = false

  init(_ configuration: HTTPConfiguration) {
    headByteLimit = configuration.headByteLimit
  }

  var heldByteCount: Int { request.body.count }

  /// Whether the parser has consumed part of a request.
  var hasPartialRequest: Bool { if case .head = state { false } else { true } }

  /// Parses the next head or body, or returns `nil` if more input or budget is needed.
  ///
  /// Advances `offset` past the consumed bytes in either case.
  mutating func next(
    in input: borrowing Span<UInt8>,
    from offset: inout Int,
    budget: inout WorkBudget
  ) throws(HTTPError) -> Event? {
    while true {
      switch state {
      case .head:
        let start = offset
        guard try parseHead(from: input, &offset) else { return nil }
        budget.charge(requests: 1)
        budget.charge(steps: offset - start)
        return .head(request.head)
      case .awaitingGate: return nil
      case .body(let remaining):
        let count = readBodyBytes(remaining, from: input, &offset)
        state = count == remaining ? .end : .body(remaining: remaining - count)
        guard count == remaining else { return nil }
      case .chunkSize:
        guard !budget.isExhausted, try parseChunkSize(from: input, &offset) else { return nil }
        budget.charge(steps: 2)
      case .chunk(let remaining):
        let count = readBodyBytes(remaining, from: input, &offset)
        state = count == remaining ? .chunkEnd : .chunk(remaining: remaining - count)
        guard count == remaining else { return nil }
      case .chunkEnd:
        guard try parseLineEnd(from: input, &offset) else { return nil }
        state = .chunkSize
      case .end:
        defer { discardRequest() }
        return .request(request)
      }
    }
  }

  /// Continues with the body of the request whose head was just returned.
  mutating func acceptBody(limit: Int) throws(HTTPError) {
    let head = request.head
    bodyByteLimit = limit
    guard head.contentLength <= bodyByteLimit else { throw bodyTooLarge }
    needsContinue = head.expectsContinue && head.hasBody
    state =
      head.isChunked
      ? .chunkSize : head.contentLength > 0 ? .body(remaining: head.contentLength) : .end
  }

  /// Discards the current request and expects a head next.
  mutating func discardRequest() {
    request = HTTPRequest(head: HTTPHead())
    state = .head
    needsContinue = false
  }

  /// Records that `100 Continue` was sent.
  mutating func markContinueSent() { needsContinue = false }

  private mutating func parseHead(
    from input: borrowing Span<UInt8>,
    _ offset: inout Int
  ) throws(HTTPError) -> Bool {
    let limit = min(input.count, offset + headByteLimit)
    // Back up three bytes in case the terminator is split across reads.
    var end = offset + max(searchedByteCount - 3, 0)
    while end + 4 <= limit, !Self.isHeadEnd(input, end) { end += 1 }
    guard end + 4 <= limit else {
      guard input.count - offset < headByteLimit else {
        throw HTTPError(
          .headersTooLarge,
          "request headers exceed the limit of \(headByteLimit) bytes"
        )
      }
      searchedByteCount = input.count - offset
      return false
    }
    searchedByteCount = 0
    let head = try HTTPHead(input.extracting(offset..<end).copied())
    headByteCount = end - offset
    offset = end + 4
    request.head = head
    state = .awaitingGate
    return true
  }

  private static func isHeadEnd(_ input: borrowing Span<UInt8>, _ offset: Int) -> Bool {
    input[offset] == 13 && input[offset + 1] == 10 && input[offset + 2] == 13
      && input[offset + 3] == 10
  }

  private var bodyTooLarge: HTTPError {
    HTTPError(sharing: .tooLarge, "request body exceeds the limit of \(bodyByteLimit) bytes")
  }

  private mutating func readBodyBytes(
    _ remaining: Int,
    from input: borrowing Span<UInt8>,
    _ offset: inout Int
  ) -> Int {
    let count = min(remaining, input.count - offset)
    request.body.append(contentsOf: input.extracting(offset..<(offset + count)))
    offset += count
    return count
  }

  /// Parses a hexadecimal chunk size line, returning `false` if more input is needed.
  ///
  /// A size of 0 ends the body. Chunk extensions are rejected.
  private mutating func parseChunkSize(
    from input: borrowing Span<UInt8>,
    _ offset: inout Int
  ) throws(HTTPError) -> Bool {
    var size = 0
    var end = offset
    while end < input.count, let digit = UInt8(hexadecimalDigit: input[end]) {
      size = size << 4 | Int(digit)
      end += 1
      guard end - offset <= 8 else { throw .malformed("invalid chunk size: more than 8 digits") }
    }
    guard end < input.count else { return false }
    guard end > offset else { throw .malformed("invalid chunk size: expected hexadecimal digits") }
    guard try parseLineEnd(from: input, &end) else { return false }
    if size == 0 {
      // Reject trailers, because they could contradict the headers.
      guard try parseLineEnd(from: input, &end) else { return false }
      state = .end
    } else {
      guard request.body.count + size <= bodyByteLimit else { throw bodyTooLarge }
      state = .chunk(remaining: size)
    }
    offset = end
    return true
  }

  private func parseLineEnd(
    from input: borrowing Span<UInt8>,
    _ offset: inout Int
  ) throws(HTTPError) -> Bool {
    for (index, byte) in [UInt8(13), 10].enumerated() {
      guard offset + index < input.count else { return false }
      guard input[offset + index] == byte else {
        throw .malformed("invalid chunked encoding: expected CRLF")
      }
    }
    offset += 2
    return true
  }
}

import RoostBase
import RoostCodec

/// Response bytes that are encoded and copied to the outbox a slice at a time.
///
/// Escaping can make a JSON string six times larger, so long strings are escaped only as the client
/// reads them.
struct HTTPBody: Equatable, Sendable {
  struct Fragment: Equatable, Sendable {
    let bytes: [UInt8]
    /// Whether the bytes are the contents of a JSON string that hasn't been escaped yet.
    var needsEscaping = false
  }

  /// The number of bytes to process in one step.
  static let sliceByteCount = 16 << 10

  private(set) var fragments: [Fragment] = []

  init(_ bytes: [UInt8]) { if !bytes.isEmpty { fragments = [Fragment(bytes: bytes)] } }

  /// Creates a body that consists of a JSON value between a prefix and a suffix.
  init(prefix: String = "", _ json: JSON, suffix: String) {
    var fragments: [Fragment] = []
    var bytes = Array(prefix.utf8)
    json.encode(into: &bytes) { text, output in
      let count = text.utf8.count
      guard count > 32, !fragments.isEmpty || output.count + count > Self.sliceByteCount else {
        return JSON.escape(text, into: &output)
      }
      fragments.append(Fragment(bytes: output))
      fragments.append(Fragment(bytes: Array(text.utf8), needsEscaping: true))
      output = []
    }
    bytes += suffix.utf8
    fragments.append(Fragment(bytes: bytes))
    self.fragments = fragments
  }

  /// The size of the body after escaping.
  var byteCount: Int {
    fragments.reduce(0) {
      $0 + ($1.needsEscaping ? JSON.escapedByteCount(of: $1.bytes) : $1.bytes.count)
    }
  }
}

/// The parts of response bodies that haven't been written to the outbox yet.
struct HTTPBodyQueue: Sendable {
  private var fragments = ReleasingQueue<HTTPBody.Fragment>()
  /// The number of bytes already written from the first fragment.
  private var offset = 0
  private var byteCount = 0

  var isEmpty: Bool { fragments.isEmpty }
  var heldByteCount: Int { byteCount + 64 * fragments.count }

  mutating func append(_ body: HTTPBody, _ outbox: inout Outbox, _ budget: inout WorkBudget) {
    if isEmpty, body.fragments.count == 1, body.fragments[0].bytes.count <= HTTPBody.sliceByteCount
    {
      return outbox.append { $0 += body.fragments[0].bytes }
    }
    for fragment in body.fragments {
      fragments.append(fragment)
      byteCount += fragment.bytes.count
    }
    flush(into: &outbox, &budget)
  }

  /// Writes fragments until the outbox is full or the budget is exhausted.
  mutating func flush(into outbox: inout Outbox, _ budget: inout WorkBudget) {
    while !outbox.isFull, !budget.isExhausted, let fragment = fragments.first {
      let slice = fragment.bytes[offset...].prefix(HTTPBody.sliceByteCount)
      if fragment.needsEscaping {
        outbox.append { JSON.escape(slice.span, into: &$0) }
        budget.charge(bytes: 4 * slice.count)
      } else {
        outbox.append { $0 += slice }
      }
      offset = slice.endIndex
      guard offset == fragment.bytes.count else { continue }
      fragments.popFirst()
      byteCount -= offset
      offset = 0
    }
  }
}

import RoostBase
import RoostRaft
import RoostWire

/// A TCP connection between two programs: a flow of bytes in each direction, with buffers that end and timers that grow.
///
/// A program that ends without its machine closes its connections, and the other side learns of it. A machine without power says
/// nothing: only who sends to it, once it is up again, hears that nobody knows the connection.
final class SimulatedConnection {
  /// A program at one end.
  struct End {
    /// Its place in the network: nodes first, then clients.
    let place: Int
    /// Which start of the program it was.
    let life: UInt64
    /// The program's own name for the connection.
    var token: UInt64 = 0
    /// Whether the program still has it.
    var isOpen = true
  }

  let number: UInt64
  var opener: End
  var acceptor: End?
  /// From the opener to the acceptor, and back.
  let up: Flow
  let down: Flow
  /// How often the opener has asked for it in vain.
  var attempts: UInt64 = 0

  /// Who opened it, if that is a program outside the simulation.
  var externalClient: (any ExternalClient)?

  // What checkers know of it, if a client opened it.

  /// What the node was asked and has not answered: for each correlation what the answer must contain at least.
  var pendingResponses: [UInt64: LogIndex] = [:]
  var hasWatches = false
  /// Whether it carries text instead of frames.
  var speaksHTTP = false

  init(_ number: UInt64, from opener: End, to place: Int) {
    self.number = number
    self.opener = opener
    up = Flow(from: opener.place, to: place)
    down = Flow(from: place, to: opener.place)
  }

  /// What a program at that place writes to.
  func outgoing(at place: Int) -> Flow { place == opener.place ? up : down }
  /// What a program at that place reads from.
  func incoming(at place: Int) -> Flow { place == opener.place ? down : up }

  func end(at place: Int) -> End? { place == opener.place ? opener : acceptor }

  func close(at place: Int) {
    if place == opener.place { opener.isOpen = false } else { acceptor?.isOpen = false }
  }
}

/// One direction of a connection.
///
/// Bytes are written in pieces that are whole frames, so that checkers can see what is said; they arrive in order, together or cut
/// anywhere.
final class Flow {
  /// What a piece says, for checkers and records.
  enum Meaning {
    case message(Message)
    /// A client's request, and what must be applied when it is answered.
    case request(correlation: UInt64, kind: FrameKind, isConfirmedRead: Bool)
  }

  struct Piece {
    var bytes: [UInt8]
    var meaning: Meaning?
  }

  /// How long TCP waits before it sends again what was not acknowledged; each time twice as long.
  static let initialTimeout: UInt64 = 200_000_000
  static let maxTimeout: UInt64 = 120_000_000_000

  let from: Int
  let to: Int
  /// Written by the sender and not arrived.
  private(set) var waiting: [Piece] = []
  private(set) var waitingByteCount = 0
  var isMoving = false
  var timeout = Flow.initialTimeout
  /// In the receiver's system, and not read by the program.
  private var arrived: [UInt8] = []
  /// Where in ``arrived`` pieces end that mean something.
  private var meanings: [(end: Int, meaning: Meaning)] = []
  /// The sender has closed: the end follows the last piece.
  var isEnded = false
  var hasArrivedEnd = false
  /// The sender was told that there is no room, and waits to hear of some.
  var isFull = false
  /// Whether requests of clients were forwarded on it.
  var hasForwards = false
  /// Whether the sender's system has room for everything.
  var isUnbounded = false
  /// Whether the greeting was written, before any frame.
  var hasGreeted = false

  init(from: Int, to: Int) {
    self.from = from
    self.to = to
  }

  func write(_ piece: Piece) {
    waiting.append(piece)
    waitingByteCount += piece.bytes.count
  }

  /// Takes what arrives next: whole pieces, as many as fit into so many bytes, and at least one.
  func takePieces(upTo byteLimit: Int) -> [Piece] {
    var count = 0
    var byteCount = 0
    while count < waiting.count, count == 0 || byteCount + waiting[count].bytes.count <= byteLimit {
      byteCount += waiting[count].bytes.count
      count += 1
    }
    let taken = Array(waiting.prefix(count))
    waiting.removeFirst(count)
    waitingByteCount -= byteCount
    return taken
  }

  func arrive(_ piece: Piece) {
    arrived += piece.bytes
    if let meaning = piece.meaning { meanings.append((arrived.count, meaning)) }
  }

  var arrivedByteCount: Int { arrived.count }

  /// Reads so many bytes; answers also what is complete with them.
  func read(_ byteCount: Int) -> (bytes: [UInt8], meanings: [Meaning]) {
    var bytes: [UInt8] = []
    if byteCount >= arrived.count {
      swap(&bytes, &arrived)
    } else {
      bytes = Array(arrived.prefix(byteCount))
      arrived.removeFirst(byteCount)
    }
    guard !meanings.isEmpty else { return (bytes, []) }
    let complete = meanings.prefix { $0.end <= bytes.count }
    meanings.removeFirst(complete.count)
    for place in meanings.indices { meanings[place].end -= bytes.count }
    return (bytes, complete.map(\.meaning))
  }

  /// Nothing more arrives.
  func clear() {
    waiting = []
    waitingByteCount = 0
    isEnded = true
    hasArrivedEnd = true
  }
}

import RoostBase
import RoostWire

/// `Watch`: a stream that carries any number of watches.
struct WatchCall: EtcdCall {
  /// What one message may gather of a revision that comes in pieces; what is longer is sent in several.
  private static let messageByteLimit = 8 << 20

  private struct Watch: Sendable {
    let id: Int64
    /// It is told of what comes, and of nothing before.
    var beginsNow = false
    var wantsNotes = false
    /// The client takes pieces of a revision.
    var takesFragments = false
    /// It begins once this node has applied what its client has written.
    var awaitsState = false
    /// The client knows of it.
    var isCreated = false
    /// News that came before the reply to the watch.
    var early: [EncodedWatchEvent] = []
    /// Changes of a revision of which more is to come.
    var gathered: [UInt8] = []
  }

  private enum Step: Sendable {
    case state(UInt32, KeyRange, CreateRequest)
    case creation(UInt32)
    case cancellation(Int64)
    case progress
  }

  private struct CreateRequest: Sendable {
    var request = RangeRequest()
    var start: Int64 = 0
    var wantsNotes = false
    var filters: Set<UInt64> = []
    var wantsPrevious = false
    var id: Int64 = 0
    var takesFragments = false
  }

  private enum StreamRequest: Sendable {
    case create(CreateRequest)
    case cancel(Int64)
    case progress
  }

  private var watches: [UInt32: Watch] = [:]
  /// By the ids that the client knows.
  private var numbers: [Int64: UInt32] = [:]
  private var lastNumber: UInt32 = 0
  private var nextID: Int64 = 0
  private var steps: [Int: Step] = [:]
  private var lastStep = 0

  private(set) var heldByteCount = 0

  // MARK: What the client wants

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let wish = try EtcdError.reading(message) { (input) throws(WireError) in
      try Self.decodeRequest(&input)
    }
    switch wish {
    case .create(let creation)?: try create(creation, &turn)
    case .cancel(let id)?:
      guard let number = numbers[id], let watch = watches[number] else { return }
      if watch.awaitsState { return cancel(id, number, &turn) }
      turn.cancelWatch(number, step: step(.cancellation(id)))
    case .progress?: turn.submit(.progress, step: step(.progress))
    case nil: break
    }
  }

  private static func decodeRequest(_ input: inout Span<UInt8>) throws(WireError) -> StreamRequest?
  {
    var wish: StreamRequest?
    while let (number, wire) = try input.readField() {
      switch number {
      case 1:
        wish = .create(
          try input.readMessage(wire) { (part) throws(WireError) in try decodeCreateRequest(&part) }
        )
      case 2:
        wish = .cancel(
          try input.readMessage(wire) { (part) throws(WireError) in
            var id: Int64 = 0
            while let (number, wire) = try part.readField() {
              if number == 1 { id = try part.readSigned(wire) } else { try part.skip(wire) }
            }
            return id
          }
        )
      case 3:
        try input.skip(wire)
        wish = .progress
      default: try input.skip(wire)
      }
    }
    return wish
  }

  private static func decodeCreateRequest(
    _ input: inout Span<UInt8>
  ) throws(WireError) -> CreateRequest {
    var creation = CreateRequest()
    while let (number, wire) = try input.readField() {
      switch number {
      case 1: creation.request.key = try input.readFieldBytes(wire)
      case 2: creation.request.end = try input.readFieldBytes(wire)
      case 3: creation.start = try input.readSigned(wire)
      case 4: creation.wantsNotes = try input.readNumber(wire) != 0
      case 5 where wire == .bytes:
        creation.filters.formUnion(
          try input.readMessage(wire) { (part) throws(WireError) in
            var filters: Set<UInt64> = []
            while !part.isEmpty { filters.insert(try part.readVarint()) }
            return filters
          }
        )
      case 5: creation.filters.insert(try input.readNumber(wire))
      case 6: creation.wantsPrevious = try input.readNumber(wire) != 0
      case 7: creation.id = try input.readSigned(wire)
      case 8: creation.takesFragments = try input.readNumber(wire) != 0
      default: try input.skip(wire)
      }
    }
    return creation
  }

  private mutating func step(_ step: Step) -> Int {
    lastStep = lastStep % 0xFFFF + 1
    steps[lastStep] = step
    return lastStep
  }

  private mutating func create(
    _ creation: CreateRequest,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard creation.id == 0 || numbers[creation.id] == nil else {
      return reject("mvcc: duplicate watch ID provided on the WatchStream", &turn)
    }
    var request = creation.request
    if request.key.isEmpty { request.key = [0] }
    guard let range = try request.keys.range else {
      return reject("mvcc: watcher range is empty", &turn)
    }
    while creation.id == 0, numbers[nextID] != nil { nextID += 1 }
    var watch = Watch(id: creation.id == 0 ? nextID : creation.id)
    if creation.id == 0 { nextID += 1 }
    watch.beginsNow = creation.start <= 0
    watch.awaitsState = !watch.beginsNow && turn.isBehind
    watch.wantsNotes = creation.wantsNotes
    watch.takesFragments = creation.takesFragments
    lastNumber &+= 1
    watches[lastNumber] = watch
    numbers[watch.id] = lastNumber
    if watch.awaitsState {
      // A read waits until the state is new enough; what it finds does not matter.
      turn.submit(.get(Get(key: [0])), step: step(.state(lastNumber, range, creation)))
    } else {
      begin(lastNumber, range, creation, &turn)
    }
  }

  private mutating func begin(
    _ number: UInt32,
    _ range: KeyRange,
    _ creation: CreateRequest,
    _ turn: inout EtcdTurn
  ) {
    guard watches[number] != nil else { return }
    watches[number]?.awaitsState = false
    turn.watch(
      number,
      range,
      from: Revision(inEtcd: creation.start),
      step: step(.creation(number))
    ) { wish in
      wish.withoutPuts = creation.filters.contains(0)
      wish.withoutRemovals = creation.filters.contains(1)
      wish.wantsPrevious = creation.wantsPrevious
      wish.wantsProgress = creation.wantsNotes
    }
  }

  private func reject(_ reason: String, _ turn: inout EtcdTurn) {
    send(-1, at: nil, &turn) { output in
      output.append(field: 3, true)
      output.append(field: 4, true)
      output.append(field: 6, reason)
    }
  }

  // MARK: What the node answers

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    switch steps.removeValue(forKey: step) {
    case .state(let number, let range, let creation)?:
      _ = try Reply(reply)
      begin(number, range, creation, &turn)
    case .creation(let number)?:
      guard let reply = try? Reply(decodingAll: reply) else { throw .unexpectedReply }
      try didCreate(number, reply, &turn)
    case .cancellation(let id)?:
      if let number = numbers[id] { cancel(id, number, &turn) }
    case .progress?:
      // All that was sent before tells everything up to that revision.
      guard case .watching(let next) = try Reply(reply) else { throw .unexpectedReply }
      send(-1, at: Revision(next.rawValue - 1), &turn) { _ in }
    case nil: break
    }
  }

  private mutating func didCreate(
    _ number: UInt32,
    _ reply: Reply,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard let watch = watches[number] else { return }
    let created: (inout [UInt8]) -> Void = { $0.append(field: 3, true) }
    switch reply {
    case .watching(let first):
      // Everything behind the revision in the header will be told.
      let before = watch.beginsNow ? Revision(first.rawValue - 1) : nil
      send(watch.id, at: before, &turn, created)
      watches[number]?.isCreated = true
      watches[number]?.early = []
      for news in watch.early { deliver(news, number, &turn) }
    case .failure(let failure) where failure.code == .compacted:
      send(watch.id, at: nil, &turn, created)
      end(number, lowest: Revision(failure.detail), &turn)
    case .failure(let failure): throw EtcdError(failure)
    default: throw .unexpectedReply
    }
  }

  private mutating func cancel(_ id: Int64, _ number: UInt32, _ turn: inout EtcdTurn) {
    removeWatch(number)
    send(id, at: nil, &turn) { $0.append(field: 4, true) }
  }

  private mutating func removeWatch(_ number: UInt32) {
    guard let watch = watches.removeValue(forKey: number) else { return }
    numbers[watch.id] = nil
    heldByteCount -= watch.gathered.count
  }

  /// Tells a client that history is gone, and from which revision on it may watch.
  private mutating func end(_ number: UInt32, lowest: Revision, _ turn: inout EtcdTurn) {
    guard let id = watches[number]?.id else { return }
    removeWatch(number)
    var header = turn.header()
    // By that clients tell it from a watch that they have cancelled themselves.
    header.revision = 0
    turn.send { output in
      header.encode(into: &output)
      output.append(field: 2, UInt64(bitPattern: id))
      output.append(field: 4, true)
      // A watch also ends when its user may not read the range any more.
      if lowest > .zero { output.append(field: 5, lowest.inEtcd) }
      let reason = lowest > .zero ? EtcdError.compacted : EtcdError(Failure(.permissionDenied))
      output.append(field: 6, reason.text)
    }
  }

  private func send(
    _ id: Int64,
    at revision: Revision?,
    _ turn: inout EtcdTurn,
    _ body: (inout [UInt8]) -> Void
  ) {
    let header = turn.header(revision)
    turn.send { output in
      header.encode(into: &output)
      output.append(field: 2, UInt64(bitPattern: id))
      body(&output)
    }
  }

  // MARK: News

  mutating func handleEvent(
    _ news: EncodedWatchEvent,
    of number: UInt32,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard watches[number]?.isCreated == true else {
      watches[number]?.early.append(news)
      return
    }
    deliver(news, number, &turn)
  }

  private mutating func deliver(_ news: EncodedWatchEvent, _ number: UInt32, _ turn: inout EtcdTurn)
  {
    guard let watch = watches[number] else { return }
    if let lowest = news.event.compactedBelow { return end(number, lowest: lowest, &turn) }
    if news.event.hasMore, !watch.takesFragments,
      watch.gathered.count + news.changes.count <= Self.messageByteLimit
    {
      watches[number]?.gathered += news.changes
      heldByteCount += news.changes.count
      return
    }
    guard watch.wantsNotes || !watch.gathered.isEmpty || !news.changes.isEmpty else { return }
    watches[number]?.gathered = []
    heldByteCount -= watch.gathered.count
    send(watch.id, at: news.event.revision, &turn) { output in
      output.append(field: 7, news.event.hasMore && watch.takesFragments)
      output += watch.gathered
      output += news.changes
    }
  }

  // MARK: The end

  mutating func abandon(_ turn: inout EtcdTurn) {
    for number in watches.keys.sorted() { turn.cancelWatch(number) }
    watches = [:]
    numbers = [:]
  }
}

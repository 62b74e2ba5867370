import RoostBase
import RoostCodec
import RoostRedis
import RoostWire

/// Makes individual calls to a codec, so that a test can inspect the state between them.
struct RedisCodecDriver {
  static let sliceCost = 1 << 18

  var codec = RedisCodec()
  var context = CodecContext(
    now: Instant(nanoseconds: 1),
    clusterTime: ClusterTime(1),
    random: SplitMix64(seed: 1)
  )
  var outbox = Outbox()
  var output = CodecOutput()
  /// The bytes that the codec hasn't consumed.
  var input: [UInt8] = []

  private mutating func beginCall() {
    context.budget = WorkBudget(limit: Self.sliceCost)
    output.removeAll()
  }

  mutating func parse(_ bytes: [UInt8] = []) {
    beginCall()
    let buffer = input + bytes
    let count = codec.parse(buffer.span, context: &context, outbox: &outbox, into: &output)
    input = Array(buffer[count...])
  }

  mutating func resume() {
    beginCall()
    codec.resume(context: &context, outbox: &outbox, into: &output)
  }

  mutating func reply(_ reply: Reply, to request: CodecRequest) {
    beginCall()
    codec.handleReply(
      reply.encoded().span,
      to: request.correlationID,
      context: &context,
      outbox: &outbox,
      into: &output
    )
  }

  mutating func deliver(_ event: [UInt8]) {
    beginCall()
    codec.handleEvent(event.span, forSession: 0, context: &context, outbox: &outbox, into: &output)
  }

  /// Empties the outbox and returns its bytes and the size of the events that they complete.
  mutating func drain() -> (bytes: [UInt8], eventByteCount: Int) {
    var bytes: [UInt8] = []
    let eventByteCount = outbox.send { buffer, offset in
      bytes += buffer[offset...]
      return buffer.count - offset
    }
    return (bytes, eventByteCount)
  }

  mutating func readText() -> String {
    RedisTestClient.flatten(String(decoding: drain().bytes, as: UTF8.self))
  }
}

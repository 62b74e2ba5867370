import RoostBase

/// Converts a stream of length-prefixed protobuf responses to lines of JSON, in slices of any size.
///
/// The elements of a repeated field must be adjacent, as they are in this module's responses.
struct ResponseTranscoder: Sendable {
  /// A message that has been opened but not closed.
  private struct Frame: Sendable {
    let fields: [EtcdSchema.Field]
    /// The input position at which the message ends.
    let end: Int
    /// The index of the last field written.
    var lastField: Int?
  }

  private let method: EtcdMethod
  private var stack: [Frame] = []
  /// The end of the last slice, which didn't contain a complete token.
  private var carry: [UInt8] = []
  /// The number of input bytes consumed.
  private var position = 0
  /// The number of bytes left in the current bytes field, or `nil` outside such a field.
  private var remainingBytes: Int?

  init(_ method: EtcdMethod) { self.method = method }

  /// Whether the input so far ends between two messages.
  var isBetweenMessages: Bool { stack.isEmpty && carry.isEmpty }

  /// Appends the JSON for the next slice of input, stopping at the end of a message.
  ///
  /// - Returns: The number of bytes consumed.
  mutating func transcode(_ slice: ArraySlice<UInt8>, into output: inout [UInt8]) -> Int {
    let bytes = carry + slice
    var offset = 0
    while let count = step(bytes.span.extracting(droppingFirst: offset), &output) {
      offset += count
      position += count
      guard stack.isEmpty else { continue }
      carry = []
      return slice.count - (bytes.count - offset)
    }
    carry = Array(bytes[offset...])
    return slice.count
  }

  /// Returns the size of the JSON for some encoded watch events, counting a comma for each.
  static func byteCount(ofEvents events: [UInt8]) -> Int {
    guard !events.isEmpty else { return 0 }
    // The newline makes up for the comma that the last event doesn't have.
    return byteCount(ofWatchResponse: events) - #"{"result":{"events":[]}}"#.utf8.count
  }

  /// Returns the size of the JSON for a watch response that has the fields in `start` and events.
  ///
  /// `eventByteCount` is the nonzero sum of ``byteCount(ofEvents:)`` over the events.
  static func byteCount(ofWatchResponse start: [UInt8], eventByteCount: Int) -> Int {
    byteCount(ofWatchResponse: start) + #""events":[]"#.utf8.count + eventByteCount
  }

  private static func byteCount(ofWatchResponse fields: [UInt8]) -> Int {
    var transcoder = ResponseTranscoder(.watch)
    var message = [UInt8]()
    var json = [UInt8]()
    message.appendMessage { $0 += fields }
    _ = transcoder.transcode(message[...], into: &json)
    return json.count
  }

  /// Converts one token and returns its size, or returns `nil` if more input is needed.
  private mutating func step(_ input: borrowing Span<UInt8>, _ output: inout [UInt8]) -> Int? {
    if let remaining = remainingBytes {
      let count = input.count >= remaining ? remaining : input.count / 3 * 3
      Base64.encode(input.extracting(first: count), into: &output)
      remainingBytes = count == remaining ? nil : remaining - count
      guard count == remaining else { return count > 0 ? count : nil }
      output.append(UInt8(ascii: "\""))
      return count
    }
    guard let frame = stack.last else {
      guard input.count >= MessageBuffer.prefixByteCount else { return nil }
      if method.isServerStreaming { output += #"{"result":"#.utf8 }
      let byteCount = MessageBuffer.prefixByteCount + Int(input.bigEndianUInt32(at: 1))
      open(method.messageTypes.response, end: position + byteCount, &output)
      return MessageBuffer.prefixByteCount
    }
    guard position == frame.end else { return convertField(input, in: frame, &output) }
    if let last = frame.lastField, frame.fields[last].isRepeated { output += "]".utf8 }
    output += "}".utf8
    stack.removeLast()
    if stack.isEmpty { output += (method.isServerStreaming ? "}\n" : "\n").utf8 }
    return 0
  }

  private mutating func open(_ typeName: String, end: Int, _ output: inout [UInt8]) {
    stack.append(Frame(fields: EtcdSchema.messages[typeName] ?? [], end: end))
    output += "{".utf8
  }

  private mutating func convertField(
    _ input: borrowing Span<UInt8>,
    in frame: Frame,
    _ output: inout [UInt8]
  ) -> Int? {
    var rest = input.extracting(...)
    // Every field starts with a tag and a varint, which is either its value or its length.
    guard let tag = try? rest.readVarint(), let number = try? rest.readVarint() else { return nil }
    let count = input.count - rest.count
    guard let index = frame.fields.firstIndex(where: { $0.number == tag >> 3 }) else {
      preconditionFailure("response field \(tag >> 3) is missing from the gateway's schema")
    }
    let field = frame.fields[index]
    if case .string = field.kind, rest.count < number { return nil }
    beginField(index, in: frame, &output)
    switch field.kind {
    case .message: open(field.type, end: position + count + Int(number), &output)
    case .bytes:
      output.append(UInt8(ascii: "\""))
      remainingBytes = Int(number)
    case .string:
      let text = String(decoding: rest.extracting(first: Int(number)).copied(), as: UTF8.self)
      JSON.string(text).encode(into: &output)
      return count + Int(number)
    case .bool: output += (number == 0 ? "false" : "true").utf8
    case .int64: output += "\"\(Int64(bitPattern: number))\"".utf8
    case .uint64: output += "\"\(number)\"".utf8
    case .uint32: output += "\(number)".utf8
    case .enumeration(let names):
      output += (number < names.count ? "\"\(names[Int(number)])\"" : "\(number)").utf8
    }
    return count
  }

  /// Appends the separator and name that precede a field's value.
  private mutating func beginField(_ index: Int, in frame: Frame, _ output: inout [UInt8]) {
    stack[stack.count - 1].lastField = index
    if let last = frame.lastField {
      if last != index, frame.fields[last].isRepeated { output += "]".utf8 }
      output += ",".utf8
      guard last != index else { return }
    }
    output.append(UInt8(ascii: "\""))
    output += frame.fields[index].name.utf8
    output += (frame.fields[index].isRepeated ? "\":[" : "\":").utf8
  }
}

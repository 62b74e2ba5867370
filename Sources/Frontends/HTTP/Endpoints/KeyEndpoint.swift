import RoostReports
import RoostBase
import RoostWire

/// The handler for `/v1/keys/KEY`, which reads, writes, or deletes a key, and `/v1/entries/KEY`.
enum KeyEndpoint {
  static func exchange(
    for call: inout HTTPCall,
    key: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    try call.requireMethod(.get, .put, .delete)
    try validate(key)
    switch call.method {
    case .put: return try write(&call, key)
    case .delete: return try remove(&call, key)
    default: return try read(&call, key) { HTTPResponse(value: $0.value) }
    }
  }

  private static func validate(_ key: [UInt8]) throws(HTTPError) {
    guard (1...CommandLimits.keyByteCount).contains(key.count) else {
      throw HTTPError(
        .badRequest,
        "invalid key length \(key.count): expected 1 to \(CommandLimits.keyByteCount) bytes",
        hint: "GET /v1/keys?prefix=PREFIX lists keys"
      )
    }
  }

  // MARK: Reading

  /// Returns an exchange that reads a key's value and metadata as JSON.
  static func readEntry(_ call: inout HTTPCall, key: [UInt8]) throws(HTTPError) -> any HTTPExchange
  {
    try call.requireMethod(.get)
    try validate(key)
    return try read(&call, key) { HTTPResponse(json: $0.json) }
  }

  private static func read(
    _ call: inout HTTPCall,
    _ key: [UInt8],
    render: @escaping @Sendable (KeyValue) -> HTTPResponse
  ) throws(HTTPError) -> any HTTPExchange {
    let get = Get(key: key, revision: Revision(try call.target.takeNumber("revision") ?? 0))
    let level = try call.target.takeReadLevel()
    let cachedETag = call.head.ifNoneMatch
    let requiredETag = call.head.ifMatch
    return UnaryExchange { scope in
      scope.submit(.get(get), level)
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .value(let revision, let entry) = reply else { throw .unexpectedReply }
      guard let entry else {
        var error = HTTPError(.keyNotFound, "key not found")
        error.details = [.init("revision", .number(revision.rawValue))]
        throw error
      }
      if let requiredETag, requiredETag != "*", requiredETag != entry.entityTag {
        var error = HTTPError(sharing: .conditionFailed, "key does not match If-Match")
        error.details = [.init("revision", .number(entry.modified.rawValue))]
        throw error
      }
      var response = cachedETag == entry.entityTag ? HTTPResponse(.notModified) : render(entry)
      response.headers += entry.headers
      response.headers.append(.init("Roost-Store-Revision", "\(revision)"))
      return response
    }
  }

  // MARK: Writing

  private static func write(
    _ call: inout HTTPCall,
    _ key: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    guard call.body.count <= CommandLimits.valueByteCount else {
      throw HTTPError(
        sharing: .tooLarge,
        "value is too large: \(call.body.count) bytes (limit \(CommandLimits.valueByteCount))"
      )
    }
    var options = WriteOptions()
    options.condition = try condition(call.head)
    options.fence = try fence(&call)
    options.lifetime = try lifetime(
      lease: call.target.takeNumber("lease"),
      ttl: call.target.takeMilliseconds("ttl"),
      keepsTTL: call.target.takeFlag("keepTtl")
    )
    let put = Put(key: key, value: call.body, options: options)
    return UnaryExchange { (scope) throws(HTTPError) in
      scope.submit(.operation(.put(put)), as: try scope.identity())
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .written(let result) = reply else { throw .unexpectedReply }
      var response = HTTPResponse(
        fields: ("revision", .number(result.revision.rawValue)),
        ("version", .number(result.version))
      )
      response.headers.append(.init("ETag", "\"\(result.revision)\""))
      return response
    }
  }

  private static func remove(
    _ call: inout HTTPCall,
    _ key: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    var options = WriteOptions()
    options.condition = try condition(call.head)
    options.fence = try fence(&call)
    let delete = Delete(key: key, options: options)
    return UnaryExchange { (scope) throws(HTTPError) in
      scope.submit(.operation(.delete(delete)), as: try scope.identity())
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .deleted(let result) = reply else { throw .unexpectedReply }
      return HTTPResponse(
        fields: ("revision", .number(result.revision.rawValue)),
        ("deletedCount", .number(result.count))
      )
    }
  }

  /// Parses the write's precondition from the `If-Match` or `If-None-Match` header.
  ///
  /// An `ETag` is the key's modification revision in quotes, so it never repeats.
  private static func condition(_ head: HTTPHead) throws(HTTPError) -> Condition? {
    if let ifNoneMatch = head.ifNoneMatch {
      guard ifNoneMatch == "*", head.ifMatch == nil else {
        throw HTTPError(
          .badRequest,
          "invalid precondition: use either If-None-Match: * or If-Match"
        )
      }
      return .absent
    }
    guard let match = head.ifMatch else { return nil }
    if match == "*" { return .present }
    let digits = match.utf8.dropFirst().dropLast()
    guard match.hasPrefix("\""), match.hasSuffix("\""), let revision = UInt64(digits: digits) else {
      throw HTTPError(
        .badRequest,
        "invalid If-Match header '\(match)': expected a quoted ETag or *",
        hint: "send the ETag exactly as received, including the quotes"
      )
    }
    // Revision 0 would match a missing key, which has no ETag.
    return .modified(Revision(revision == 0 ? .max : revision))
  }

  /// Parses the `lock` and `fence` parameters of a fenced write.
  private static func fence(_ call: inout HTTPCall) throws(HTTPError) -> Fence? {
    let name = try call.target.take("lock")
    let token = try call.target.takeNumber("fence")
    guard name != nil || token != nil else { return nil }
    guard let name, let token, (1...CommandLimits.lockNameByteCount).contains(name.count) else {
      throw HTTPError(.badRequest, "a fenced write requires valid 'lock' and 'fence' parameters")
    }
    return Fence(lock: name, token: token)
  }

  /// Returns the lifetime that a put asks for, alone or in a transaction.
  static func lifetime(
    lease: UInt64?,
    ttl milliseconds: UInt64?,
    keepsTTL: Bool
  ) throws(HTTPError) -> KeyLifetime {
    switch (lease, milliseconds, keepsTTL) {
    case (nil, nil, false): return .unbounded
    case (nil, nil, true): return .keepExisting
    case (let lease?, nil, false): return .lease(lease)
    case (nil, let ttl?, false): return .milliseconds(ttl)
    default: throw HTTPError(.badRequest, "'ttl', 'lease', and 'keepTtl' are mutually exclusive")
    }
  }
}

extension KeyValue {
  /// The `ETag` value, which is the key's modification revision in quotes.
  var entityTag: String { "\"\(modified)\"" }

  var headers: [HTTPResponse.Header] {
    var headers: [HTTPResponse.Header] = [
      .init("ETag", entityTag), .init("Roost-Revision", "\(modified)"),
      .init("Roost-Version", "\(version)"),
    ]
    if lease > 0 { headers.append(.init("Roost-Lease", "\(lease)")) }
    return headers
  }
}

extension HTTPResponse {
  /// Creates a response for a raw value, with headers that stop browsers from rendering it as HTML.
  init(value: [UInt8]) {
    self.init(type: "application/octet-stream", body: value)
    headers.append(Header("Content-Security-Policy", "default-src 'none'; sandbox"))
  }
}

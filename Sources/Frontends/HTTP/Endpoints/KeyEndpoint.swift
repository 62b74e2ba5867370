import RoostReports
import RoostBase
import RoostWire

/// `/v1/keys/KEY`: reads, writes and removes one key, and lists those that begin alike.
enum KeyEndpoint {
  static func exchange(
    for call: inout HTTPCall,
    key: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    if call.method == .get, try call.target.takeFlag("list") {
      guard let delimiter = try call.target.take("delimiter") else {
        return try KeyList(&call, prefix: key)
      }
      return try KeyGroups(&call, prefix: key, delimiter: delimiter)
    }
    guard (1...CommandLimits.keyByteCount).contains(key.count) else {
      throw HTTPError(
        .badRequest,
        "a key has 1 to \(CommandLimits.keyByteCount) bytes",
        hint: "add ?list to see the keys that begin so"
      )
    }
    switch call.method {
    case .get: return try read(&call, key)
    case .put: return try write(&call, key)
    case .delete: return try remove(&call, key)
    case .head, .post, .options:
      throw HTTPError(.methodNotAllowed, "a key takes GET, PUT and DELETE")
    }
  }

  // MARK: Reading

  private static func read(
    _ call: inout HTTPCall,
    _ key: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    let get = Get(key: key, revision: Revision(try call.target.takeNumber("at") ?? 0))
    let level: ReadLevel = try call.target.takeFlag("local") ? .serializable : .linearizable
    let isJSON = try call.target.takeFlag("json")
    let known = call.head.ifNoneMatch
    return UnaryExchange { turn in
      turn.submit(.get(get), level)
    } answer: { (reply) throws(HTTPError) in
      guard case .value(let revision, let found) = reply else { throw .unexpectedReply }
      guard let found else {
        var refusal = HTTPError(.notFound, "there is no such key")
        refusal.details = [.init("revision", .number(revision.rawValue))]
        throw refusal
      }
      var response = isJSON ? HTTPResponse(json: found.json) : HTTPResponse(value: found.value)
      if known == found.entityTag { response = HTTPResponse(.notModified) }
      response.fields += found.fields
      response.fields.append(.init("Roost-Store-Revision", "\(revision)"))
      return response
    }
  }

  // MARK: Writing

  private static func write(
    _ call: inout HTTPCall,
    _ key: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    guard call.body.count <= CommandLimits.valueByteCount else {
      throw HTTPError(.contentTooLarge, "a value has at most 1.5 MiB")
    }
    var options = WriteOptions()
    options.condition = try condition(call.head)
    options.fence = try fence(&call)
    options.lifetime = try lifetime(&call)
    let put = Put(key: key, value: call.body, options: options)
    return UnaryExchange { (turn) throws(HTTPError) in
      turn.submit(.operation(.put(put)), as: try turn.identity())
    } answer: { (reply) throws(HTTPError) in
      guard case .written(let written) = reply else { throw .unexpectedReply }
      var response = HTTPResponse(
        json: .members(
          ("revision", .number(written.revision.rawValue)),
          ("version", .number(written.version))
        )
      )
      response.fields.append(.init("ETag", "\"\(written.revision)\""))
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
    return UnaryExchange { (turn) throws(HTTPError) in
      turn.submit(.operation(.delete(delete)), as: try turn.identity())
    } answer: { (reply) throws(HTTPError) in
      guard case .deleted(let deleted) = reply else { throw .unexpectedReply }
      return HTTPResponse(
        json: .members(
          ("revision", .number(deleted.revision.rawValue)),
          ("deleted", .number(deleted.count))
        )
      )
    }
  }

  /// What must be so for a write to happen.
  ///
  /// A quoted number is the `ETag` that a read answered: the revision of the key's last change, which no other change
  /// ever has. A bare number is the key's version, which begins anew when the key does.
  private static func condition(_ head: HTTPHead) throws(HTTPError) -> Condition? {
    if let none = head.ifNoneMatch {
      guard none == "*", head.ifMatch == nil else {
        throw HTTPError(.badRequest, "a write takes If-None-Match: * alone, or If-Match")
      }
      return .absent
    }
    guard let match = head.ifMatch else { return nil }
    if match == "*" { return .present }
    let digits = match.utf8.dropFirst().dropLast()
    if match.hasPrefix("\""), match.hasSuffix("\""), let revision = UInt64(digits: digits) {
      return .modified(Revision(revision))
    }
    guard let version = UInt64(digits: match.utf8) else {
      throw HTTPError(
        .badRequest,
        "If-Match is neither an ETag nor a version",
        hint: "send the ETag with its quotes, as it was answered"
      )
    }
    return .version(version)
  }

  /// The grant that a write is made under: `lock` and `token`.
  private static func fence(_ call: inout HTTPCall) throws(HTTPError) -> Fence? {
    let (name, token) = (try call.target.take("lock"), try call.target.takeNumber("token"))
    guard name != nil || token != nil else { return nil }
    guard let name, let token, (1...CommandLimits.lockNameByteCount).contains(name.count) else {
      throw HTTPError(.badRequest, "a write under a lock names the lock and its token")
    }
    return Fence(lock: name, token: token)
  }

  private static func lifetime(_ call: inout HTTPCall) throws(HTTPError) -> KeyLifetime {
    let lease = try call.target.takeNumber("lease")
    let time = try call.target.takeMilliseconds("ttl")
    switch (lease, time) {
    case (nil, nil): return .unbounded
    case (let lease?, nil): return .lease(lease)
    case (nil, let time?): return .milliseconds(time)
    case (_?, _?): throw HTTPError(.badRequest, "a key has a ttl or a lease, not both")
    }
  }
}

extension KeyValue {
  /// Names this state of the key: no other change has its revision.
  var entityTag: String { "\"\(modified)\"" }

  var fields: [HTTPResponse.Field] {
    var fields: [HTTPResponse.Field] = [
      .init("ETag", entityTag), .init("Roost-Revision", "\(modified)"),
      .init("Roost-Version", "\(version)"),
    ]
    if lease > 0 { fields.append(.init("Roost-Lease", "\(lease)")) }
    return fields
  }
}

extension HTTPResponse {
  /// A value as it is; a browser shows it as text and never as a page.
  init(value: [UInt8]) {
    let isText = String(validating: value, as: UTF8.self) != nil
    self.init(
      type: isText ? "text/plain; charset=utf-8" : "application/octet-stream",
      body: value
    )
    fields.append(Field("Content-Security-Policy", "default-src 'none'; sandbox"))
  }
}

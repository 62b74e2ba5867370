import ClusterSupport
import Foundation
import RoostBase
import RoostPlatform
import Testing

/// One key on a node, which can be written through `kvctl`, HTTP, etcd, and Redis.
struct WriteTarget {
  struct State: Equatable {
    enum Lifetime: Equatable {
      case unbounded
      /// The key expires in 10 hours.
      case newTTL
      case newLease
      /// The key has another lease, which may be that of its own TTL.
      case lease(UInt64)
    }

    let value: String
    let version: UInt64
    let lifetime: Lifetime
  }

  /// A write in one protocol, whose JSON has single quotes.
  enum Write {
    /// A command that is also a line of `kvctl txn`.
    case kvctl(String)
    case kvctlCommand(String)
    /// A method and a query, where the body of a `PUT` is `7`.
    case http(String, String = "", header: String? = nil)
    case httpStep(String, check: String? = nil)
    /// The fields of a put.
    case etcd(String)
    case etcdDelete
    case redis(String)
  }

  typealias Way = (name: String, write: () async throws -> Void)

  static let key = "redis/0/k"

  private let servers: Servers
  private(set) var oldLease: UInt64 = 0
  private(set) var newLease: UInt64 = 0

  init(_ servers: Servers) async throws {
    self.servers = servers
    oldLease = try #require(try await http("POST /v1/leases?ttl=5h")["lease"]?.unsigned)
    newLease = try #require(try await http("POST /v1/leases?ttl=5h")["lease"]?.unsigned)
  }

  /// Recreates the key as `5` with the parameters in `query`, or deletes it if that is `nil`.
  func reset(_ query: String?) async throws -> State? {
    try await http("DELETE /v1/keys/KEY")
    if let query { try await http("PUT /v1/keys/KEY" + query, "5") }
    let state = try await state()
    try #require(state?.version == (query == nil ? nil : 1))
    return state
  }

  func state() async throws -> State? {
    let entry = try await http("GET /v1/entries/KEY")
    guard entry["code"] != .string("keyNotFound") else { return nil }
    var lifetime = State.Lifetime.unbounded
    if let lease = entry["lease"]?.unsigned {
      let reply = try await exchange("TTL k\r\nQUIT\r\n")
      let seconds = try #require(Int(reply.dropFirst().prefix(while: \.isNumber)))
      lifetime = lease == newLease ? .newLease : .lease(lease)
      if (32_400...36_000).contains(seconds) { lifetime = .newTTL }
    }
    let value = String(decoding: try #require(entry["value"]?.bytes), as: UTF8.self)
    return State(value: value, version: entry["version"]?.unsigned ?? 0, lifetime: lifetime)
  }

  /// Returns the requests that send a write alone and in each kind of transaction.
  func ways(to write: Write) -> [Way] {
    switch write {
    case .kvctl(let line): return [kvctl(line), kvctl("txn 'then \(line)'")]
    case .kvctlCommand(let line): return [kvctl(line)]
    case .http(let method, let query, let header):
      let line = "\(method) /v1/keys/KEY\(query)"
      return [(line, { try await http(line, method == "PUT" ? "7" : "", header: header) })]
    case .httpStep(let fields, let check):
      let condition = check.map { "{'check':'\($0)','key':'KEY'}" } ?? ""
      return [post("/v1/txn", "{'if':[\(condition)],'then':[{'key':'KEY',\(fields)}]}")]
    case .etcd(let fields): return etcd("put", "," + fields)
    case .etcdDelete: return etcd("delete_range", "")
    case .redis(let template):
      let line = template.replacing("KEY", with: "k")
      // A write takes another path if the key has been read.
      return [
        line, "MULTI\n\(line)\nEXEC", "MULTI\nGET k\n\(line)\nEXEC",
        "EVAL 'return redis.call(unpack(ARGV))' 0 \(line)",
      ].map { text in (text, { _ = try await exchange(text + "\nQUIT\n") }) }
    }
  }

  private func kvctl(_ line: String) -> Way {
    (line, { _ = try ShellCommand("kvctl " + expand(line), endpoints: servers.endpoints) })
  }

  private func etcd(_ method: String, _ fields: String) -> [Way] {
    let request = "{'key':'\(Data(Self.key.utf8).base64EncodedString())'\(fields)}"
    return [
      post("/v3/kv/" + method.replacing("_", with: ""), request),
      post("/v3/kv/txn", "{'success':[{'request_\(method)':\(request)}]}"),
    ]
  }

  private func post(_ path: String, _ json: String) -> Way {
    ("\(path) \(json)", { try await http("POST " + path, json.replacing("'", with: "\"")) })
  }

  private func expand(_ text: String) -> String {
    text.replacing("KEY", with: Self.key).replacing("LEASE", with: "\(newLease)")
  }

  @discardableResult
  private func http(_ line: String, _ body: String = "", header: String? = nil) async throws -> JSON
  {
    let body = expand(body)
    var lines = ["\(expand(line)) HTTP/1.1", "Host: localhost", "Connection: close"]
    if let header { lines.append(header) }
    lines += ["Content-Length: \(body.utf8.count)", "", body]
    let response = try await exchange(lines.joined(separator: "\r\n"))
    return try JSON(decoding: Array(response.drop { $0 != "{" }.utf8))
  }

  /// Returns all that the node sends before it closes the connection.
  private func exchange(_ request: String) async throws -> String {
    let socket = try Socket.connecting(to: try #require(SocketAddress(servers.endpoint(1))))
    let sent = try socket.send(Array(request.utf8), from: 0)
    try #require(sent == request.utf8.count)
    var buffer = [UInt8](repeating: 0, count: 4096)
    var response = [UInt8]()
    while true {
      switch try socket.receive(into: &buffer) {
      case .bytes(let count): response += buffer[..<count]
      case .endOfStream: return String(decoding: response, as: UTF8.self)
      case .wouldBlock: try await Task.sleep(for: .milliseconds(1))
      }
    }
  }
}

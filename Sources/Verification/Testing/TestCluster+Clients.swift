public import RoostClient
public import RoostValues
import RoostWire

extension TestCluster {
  /// A permission of a user in a test cluster that requires authentication.
  @nonexhaustive
  public enum Permission: Sendable, Hashable {
    /// Allows reading and watching the keys with a prefix.
    case read(Key)
    /// Allows reading and writing the keys with a prefix.
    ///
    /// Applying state machine commands requires this permission for the empty prefix.
    case write(Key)
    /// Allows acquiring the locks whose names have a prefix.
    case lock(Key)
    /// Allows viewing the cluster's status, sessions, leases, and locks.
    case monitor
    /// Allows commands and queries for the application's state machine.
    case machine
    /// Allows everything.
    case admin
  }

  /// The token of the `admin` user in a cluster that requires authentication.
  static var adminToken: [UInt8] { Array("token of the test cluster".utf8) }

  /// Creates an additional client with its own session.
  ///
  /// - Parameter configuration: The client's configuration. Its endpoints are ignored.
  /// - Returns: A client that is closed automatically when the test cluster shuts down.
  /// - Throws: `RoostError` if the client can't be created.
  public func client(
    _ configuration: ClientConfiguration = ClientConfiguration()
  ) throws -> ClusterClient {
    try driver.makeClient(configuration, token: defaultToken)
  }

  /// Creates a client that connects to only one member, such as a follower.
  ///
  /// - Parameters:
  ///   - configuration: The client's configuration. Its endpoints are ignored.
  ///   - member: The member, which the client keeps using even if its role changes.
  /// - Returns: A client that is closed automatically when the test cluster shuts down.
  /// - Throws: `RoostError` if the member doesn't exist or the client can't be created.
  public func client(
    _ configuration: ClientConfiguration = ClientConfiguration(),
    through member: Member
  ) async throws -> ClusterClient {
    let index = try await requireIndex(of: member)
    return try driver.makeClient(configuration, of: index, token: defaultToken)
  }

  /// Creates a client for a user with the given permissions.
  ///
  /// If the user already exists, its permissions are replaced, which also affects its other
  /// clients.
  ///
  /// - Parameters:
  ///   - configuration: The client's configuration. Its endpoints are ignored.
  ///   - user: The user's name, which must not be `admin`.
  ///   - permissions: The operations that the user may perform.
  ///   - member: The only member to connect to, or `nil` to use all of them.
  /// - Returns: A client that is closed automatically when the test cluster shuts down.
  /// - Throws: `RoostError` if the cluster doesn't require authentication or the user can't be
  ///   created.
  public func client(
    _ configuration: ClientConfiguration = ClientConfiguration(),
    user: String,
    permissions: [Permission],
    through member: Member? = nil
  ) async throws -> ClusterClient {
    guard !defaultToken.isEmpty else {
      let message = "users need a test cluster with authentication; set requiresAuthentication"
      throw RoostError(.invalid, message)
    }
    guard user != "admin" else {
      throw RoostError(.invalid, "the user 'admin' is reserved for the test cluster's own clients")
    }
    var index: Int?
    if let member { index = try await requireIndex(of: member) }
    let name = Array(user.utf8)
    let token = "token of user \(user)"
    var changes = [UserChange.set(name, permissions.map(\.rule))]
    if driver.clients.register(user: user) {
      changes.append(.addToken(user: name, label: [49], ttl: 0, Credential(token: token)))
    }
    try await Self.apply(changes, on: driver, token: defaultToken)
    return try driver.makeClient(configuration, of: index, token: Array(token.utf8))
  }

  /// Creates the `admin` user and enables authentication.
  static func enableAuthentication(on driver: TestClusterDriver) async throws {
    let credential = Credential(token: String(decoding: adminToken, as: UTF8.self))
    try await apply([.setAuthEnabled(true, initialAdmin: credential)], on: driver, token: [])
  }

  /// Changes users through a temporary client, which the test's faults can't have affected.
  private static func apply(
    _ changes: [UserChange],
    on driver: TestClusterDriver,
    token: [UInt8]
  ) async throws {
    var configuration = ClientConfiguration()
    configuration.sessionLifetime = nil
    let client = try driver.makeClient(configuration, token: token)
    for change in changes { _ = try await client.applyUserChange(change) }
    await client.close()
    // Followers learn of the commit with the next heartbeat at the latest.
    await driver.scheduler.advance(by: .milliseconds(60))
  }
}

extension TestCluster.Permission {
  fileprivate var rule: UserRule {
    switch self {
    case .read(let prefix): .read(prefix.bytes)
    case .write(let prefix): .write(prefix.bytes)
    case .lock(let prefix): .lock(prefix.bytes)
    case .monitor: .monitor
    case .machine: .machine
    case .admin: .admin
    }
  }
}

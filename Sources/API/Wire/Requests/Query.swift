package import RoostBase

/// A read-only request that a replica serves from its state without appending to the log.
///
///     offset  size  field
///     0       1     kind    see the individual cases
///     1       ...   body
package enum Query: Hashable, Sendable {
  /// Reads a key, using the same encoding as the `get` operation (kind 5).
  case get(Get)
  /// Reads a key range, using the same encoding as the `range` operation (kind 6).
  case range(RangeQuery)
  /// Runs a read-only transaction, using the same encoding as the operation (kinds 7 and 10).
  ///
  /// A query can't yield, so it may visit fewer keys than a command. If it fails with
  /// `tooManyOperations`, send the transaction as a command.
  case transaction(TransactionOperation)
  /// Returns the size and revision bounds of the state (kind 128, empty body).
  case status
  /// Lists sessions (kind 129).
  ///
  /// The body is the ID to continue after (8 bytes) and the maximum number of sessions (4).
  case sessions(after: UInt64, limit: UInt32)
  /// Lists leases (kind 130).
  ///
  /// The body is the ID to continue after (8 bytes) and the maximum number of leases (4).
  case leases(after: UInt64, limit: UInt32)
  /// Returns a lease and its keys (kind 131).
  ///
  /// The body is the lease ID (8 bytes) and the maximum number of keys (4).
  case lease(UInt64, limit: UInt32)
  /// Lists active locks (kind 132).
  ///
  /// The body is the name to start at (2+n bytes) and the maximum number of locks (4).
  case locks(from: [UInt8], limit: UInt32)
  /// Returns a lock with its holders and waiters (kind 133).
  ///
  /// The body is the lock name (2+n bytes) and the maximum number of waiters (4).
  case lock([UInt8], limit: UInt32)
  /// Queries the application's state machine with a payload of 4+n bytes (kind 160).
  case machine([UInt8])
  /// Returns a lease and its keys, starting at the given key (kind 134).
  ///
  /// The body is the lease ID (8 bytes), the start key (2+n), and the maximum number of keys (4).
  case leaseKeys(UInt64, from: [UInt8], limit: UInt32)
  /// Returns a page of the changes that a watch reports for its start revision (kind 135).
  ///
  /// The body is the watch and an offset (8 bytes), which is 0 or comes from the previous page.
  case changes(WatchRequest, offset: UInt64)
  /// Counts a range at a past revision, by correcting today's count or by scanning (kind 136).
  ///
  /// The body is a range query and an offset (8 bytes), which is 0 or is from the previous reply.
  /// At offset 0, the reply is the query's own page if scanning is cheaper.
  case keyCount(RangeQuery, offset: UInt64)
  /// Returns the authenticated user (kind 144, empty body).
  case currentUser
  /// Lists users in name order (kind 145).
  ///
  /// The body is the name to continue after (2+n bytes) and the maximum number of users (4).
  case users(after: [UInt8], limit: UInt32)
  /// Checks whether a user has a permission (kind 146).
  ///
  /// The body is the user name (2+n bytes) and a rule that describes the permission.
  case permission([UInt8], UserRule)
  /// Returns the authenticated user, followed by the users it inherits from (kind 147, empty body).
  case currentRoles
}

extension Query: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    if !input.isEmpty, input[0] == 7 || input[0] == 10 {
      guard case .transaction(let transaction) = try Operation(decoding: &input),
        transaction.isReadOnly
      else { throw .invalid("write in a query") }
      self = .transaction(transaction)
      return
    }
    switch try input.read(UInt8.self) {
    case 5: self = .get(try Get(decoding: &input))
    case 6: self = .range(try RangeQuery(decoding: &input))
    case 128: self = .status
    case 129: self = .sessions(after: try input.read(), limit: try input.read())
    case 130: self = .leases(after: try input.read(), limit: try input.read())
    case 131: self = .lease(try input.read(), limit: try input.read())
    case 132:
      let name = try input.readShortBytes("lock name", limit: CommandLimits.lockNameByteCount)
      self = .locks(from: name, limit: try input.read())
    case 133: self = .lock(try input.readLockName(), limit: try input.read())
    case 160:
      self = .machine(
        try input.readPrefixedBytes("query", limit: CommandLimits.valueByteCount)
      )
    case 134:
      self = .leaseKeys(try input.read(), from: try input.readKey(), limit: try input.read())
    case 135: self = .changes(try WatchRequest(decoding: &input), offset: try input.read())
    case 136: self = .keyCount(try RangeQuery(decoding: &input), offset: try input.read())
    case 144: self = .currentUser
    case 145:
      let name = try input.readShortBytes("name", limit: CommandLimits.labelByteCount)
      self = .users(after: name, limit: try input.read())
    case 146: self = .permission(try input.readUserName(), try UserRule(decoding: &input))
    case 147: self = .currentRoles
    default: throw .invalid("query kind")
    }
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .get(let get): Operation.get(get).encode(into: &output)
    case .range(let range): Operation.range(range).encode(into: &output)
    case .transaction(let transaction): Operation.transaction(transaction).encode(into: &output)
    case .status: output.append(128)
    case .sessions(let id, let limit):
      output.append(129)
      output.append(littleEndian: id)
      output.append(littleEndian: limit)
    case .leases(let id, let limit):
      output.append(130)
      output.append(littleEndian: id)
      output.append(littleEndian: limit)
    case .lease(let id, let limit):
      output.append(131)
      output.append(littleEndian: id)
      output.append(littleEndian: limit)
    case .locks(let name, let limit):
      output.append(132)
      output.append(short: name)
      output.append(littleEndian: limit)
    case .lock(let name, let limit):
      output.append(133)
      output.append(short: name)
      output.append(littleEndian: limit)
    case .machine(let payload):
      output.append(160)
      output.append(prefixed: payload)
    case .leaseKeys(let id, let key, let limit):
      output.append(134)
      output.append(littleEndian: id)
      output.append(short: key)
      output.append(littleEndian: limit)
    case .changes(let watch, let offset):
      output.append(135)
      watch.encode(into: &output)
      output.append(littleEndian: offset)
    case .keyCount(let query, let offset):
      output.append(136)
      query.encode(into: &output)
      output.append(littleEndian: offset)
    case .currentUser: output.append(144)
    case .currentRoles: output.append(147)
    case .users(let name, let limit):
      output.append(145)
      output.append(short: name)
      output.append(littleEndian: limit)
    case .permission(let name, let rule):
      output.append(146)
      output.append(short: name)
      rule.encode(into: &output)
    }
  }
}

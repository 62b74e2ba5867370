package import RoostBase

extension Command: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    try self.init(decoding: &input, with: .current)
  }

  /// Decodes a command with the same result as a release that has only the given features.
  package init(decoding input: inout Span<UInt8>, with features: Features) throws(WireError) {
    guard let kind = features.kind(try input.read()) else { throw .invalid("command kind") }
    switch kind {
    case .put, .delete, .deleteRange, .update, .get, .range, .transaction, .enqueue, .unlock,
      .completeTransaction:
      var budget = TransactionDecodingBudget()
      self = .operation(try Operation(kind, decoding: &input, with: features, within: &budget))
    case .openSession: self = .openSession(try OpenSession(decoding: &input))
    case .keepAlive: self = .keepAlive
    case .keepAliveWithGrants:
      self = .keepAliveWithGrants(try Self.ids(decoding: &input, CommandLimits.maxGrantsPerRenewal))
    case .closeSession: self = .closeSession
    case .outcome: self = .outcome(try Outcome(decoding: &input))
    case .grantLease: self = .grantLease(ttl: try input.read())
    case .renewLeases:
      self = .renewLeases(try Self.ids(decoding: &input, CommandLimits.maxLeasesPerRenewal))
    case .revokeLease: self = .revokeLease(try input.read())
    case .grantNamedLease:
      let id = try input.read(UInt64.self)
      guard id != 0 else { throw .invalid("lease id") }
      self = .grantNamedLease(id: id, ttl: try input.read())
    case .acquire: self = .acquire(try Acquire(decoding: &input))
    case .release: self = .release(try Release(decoding: &input))
    case .cancelAcquire: self = .cancelAcquire(try SequenceNumber(decoding: &input))
    case .forceRelease:
      self = .forceRelease(try input.readLockName(), newestToken: try input.read())
    case .bindPrefix: self = .bindPrefix(try BindPrefix(decoding: &input))
    case .unbindPrefix: self = .unbindPrefix(try input.readKey())
    case .renewGrant: self = .renewGrant(try Fence(decoding: &input))
    case .releaseGrant: self = .releaseGrant(try Fence(decoding: &input))
    case .compact: self = .compact(try Revision(decoding: &input))
    case .compactOnce: self = .compactOnce(try Revision(decoding: &input))
    case .configure:
      let setting = try ClusterSetting(decoding: &input)
      let value = try input.read(UInt64.self)
      guard value <= setting.maxValue else { throw .invalid("value of \(setting.name)") }
      self = .configure(setting, value)
    case .setAlarm:
      self = .setAlarm(try Alarm(decoding: &input), isActive: try input.readFlag("alarm flag"))
    case .machine: self = .machine(try MachineCommand(decoding: &input))
    case .machineTransaction:
      let command = try MachineCommand(decoding: &input)
      var budget = TransactionDecodingBudget()
      let operation = try Operation(decoding: &input, with: features, within: &budget)
      guard case .transaction(let transaction) = operation else { throw .invalid("operation kind") }
      self = .machineTransaction(command, transaction)
    case .setUser, .removeUser, .addToken, .removeToken, .setAuthEnabled, .setPassword,
      .changeUserRules:
      self = .user(try UserChange(kind: kind, decoding: &input))
    }
  }

  private static func ids(
    decoding input: inout Span<UInt8>,
    _ limit: Int
  ) throws(WireError) -> [UInt64] {
    let count = try input.read(UInt32.self)
    guard count <= limit else {
      throw .tooLarge(field: "renewal", byteCount: UInt64(count), limit: limit)
    }
    var ids: [UInt64] = []
    for _ in 0..<count { ids.append(try input.read()) }
    return ids
  }

  package func encode(into output: inout [UInt8]) {
    if case .operation(let operation) = self { return operation.encode(into: &output) }
    output.append(kind.rawValue)
    switch self {
    case .operation, .keepAlive, .closeSession: break
    case .openSession(let command): command.encode(into: &output)
    case .outcome(let outcome): outcome.encode(into: &output)
    case .grantLease(let value), .revokeLease(let value): output.append(littleEndian: value)
    case .grantNamedLease(let id, let ttl):
      output.append(littleEndian: id)
      output.append(littleEndian: ttl)
    case .renewLeases(let ids), .keepAliveWithGrants(let ids):
      output.append(littleEndian: UInt32(ids.count))
      for id in ids { output.append(littleEndian: id) }
    case .acquire(let acquire): acquire.encode(into: &output)
    case .release(let release): release.encode(into: &output)
    case .cancelAcquire(let sequence): sequence.encode(into: &output)
    case .forceRelease(let name, let newestToken):
      output.append(short: name)
      output.append(littleEndian: newestToken)
    case .unbindPrefix(let prefix): output.append(short: prefix)
    case .renewGrant(let fence), .releaseGrant(let fence): fence.encode(into: &output)
    case .bindPrefix(let command): command.encode(into: &output)
    case .compact(let revision), .compactOnce(let revision): revision.encode(into: &output)
    case .configure(let setting, let value):
      setting.encode(into: &output)
      output.append(littleEndian: value)
    case .setAlarm(let alarm, let isActive):
      alarm.encode(into: &output)
      output.append(isActive ? 1 : 0)
    case .machine(let command): command.encode(into: &output)
    case .machineTransaction(let command, let transaction):
      command.encode(into: &output)
      Operation.transaction(transaction).encode(into: &output)
    case .user(let change): change.encode(into: &output)
    }
  }

  private var kind: CommandKind {
    switch self {
    case .operation(let operation): operation.kind
    case .openSession: .openSession
    case .keepAlive: .keepAlive
    case .keepAliveWithGrants: .keepAliveWithGrants
    case .closeSession: .closeSession
    case .outcome: .outcome
    case .grantLease: .grantLease
    case .renewLeases: .renewLeases
    case .revokeLease: .revokeLease
    case .grantNamedLease: .grantNamedLease
    case .acquire: .acquire
    case .release: .release
    case .cancelAcquire: .cancelAcquire
    case .forceRelease: .forceRelease
    case .bindPrefix: .bindPrefix
    case .unbindPrefix: .unbindPrefix
    case .renewGrant: .renewGrant
    case .releaseGrant: .releaseGrant
    case .compact: .compact
    case .compactOnce: .compactOnce
    case .configure: .configure
    case .setAlarm: .setAlarm
    case .machine: .machine
    case .machineTransaction: .machineTransaction
    case .user(let change): change.kind
    }
  }
}

extension OpenSession: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    ttl = try input.read()
    label = try input.readShortBytes("label", limit: CommandLimits.labelByteCount)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: ttl)
    output.append(short: label)
  }
}

extension Outcome: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    session = try SessionID(decoding: &input)
    sequence = try SequenceNumber(decoding: &input)
    guard sequence > .zero else { throw .invalid("sequence") }
  }

  package func encode(into output: inout [UInt8]) {
    session.encode(into: &output)
    sequence.encode(into: &output)
  }
}

extension Acquire: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let flags = try input.read(UInt8.self)
    guard flags & ~3 == 0 else { throw .invalid("acquire flags") }
    hasDedicatedSession = flags & 1 != 0
    owner = try input.read()
    parent = flags & 2 == 0 ? 0 : try input.read()
    guard parent != 0 || flags & 2 == 0 else { throw .invalid("parent token") }
    wait = try input.read()
    delay = try input.read()
    let count = try input.read(UInt16.self)
    guard count >= 1, count <= CommandLimits.maxLocksPerAcquire else {
      throw .invalid("number of locks")
    }
    targets = try input.readList(count: UInt32(count))
    guard !isClaim || (count == 1 && targets[0].name.last == UInt8(ascii: "/")) else {
      throw .invalid("claim")
    }
  }

  package func encode(into output: inout [UInt8]) {
    output.append((hasDedicatedSession ? 1 : 0) | (parent == 0 ? 0 : 2))
    output.append(littleEndian: owner)
    if parent != 0 { output.append(littleEndian: parent) }
    output.append(littleEndian: wait)
    output.append(littleEndian: delay)
    output.append(shortList: targets)
  }
}

extension Acquire.Target: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    let kind = try input.read(UInt8.self)
    let taken = try input.read(UInt32.self)
    let total = try input.read(UInt32.self)
    guard let mode = Acquire.Mode(kind: kind, taken: taken, total: total) else {
      throw .invalid("lock mode")
    }
    self.mode = mode
    name = try input.readLockName()
  }

  package func encode(into output: inout [UInt8]) {
    let (kind, taken, total) = mode.fields
    output.append(kind)
    output.append(littleEndian: taken)
    output.append(littleEndian: total)
    output.append(short: name)
  }
}

extension Acquire.Mode {
  /// Creates a mode from its wire fields, or returns `nil` if the combination is invalid.
  package init?(kind: UInt8, taken: UInt32, total: UInt32) {
    switch (kind, taken, total) {
    case (0, 0, 0): self = .exclusive
    case (1, 0, 0): self = .shared
    case (2, 1..., taken...): self = .permits(taken, of: total)
    case (3, 0, 0): self = .claim
    default: return nil
    }
  }

  /// The wire representation of the mode.
  package var fields: (kind: UInt8, taken: UInt32, total: UInt32) {
    switch self {
    case .exclusive: (0, 0, 0)
    case .shared: (1, 0, 0)
    case .permits(let taken, let total): (2, taken, total)
    case .claim: (3, 0, 0)
    }
  }
}

extension Release: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    token = try input.read()
    name = try input.readShortBytes("lock name", limit: CommandLimits.lockNameByteCount)
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: token)
    output.append(short: name)
  }
}

extension BindPrefix: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    prefix = try input.readKey()
    lock = try input.readLockName()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(short: prefix)
    output.append(short: lock)
  }
}

package import RoostBase
package import RoostWire

extension KeyValue {
  package var json: JSON { describe(withValue: true) }

  package func describe(withValue: Bool) -> JSON {
    .members(
      ("key", JSON(bytes: key)),
      ("value", withValue ? JSON(bytes: value) : nil),
      ("size", .number(value.count)),
      ("revision", .number(modified.rawValue)),
      ("createRevision", .number(created.rawValue)),
      ("version", .number(version)),
      ("lease", lease > 0 ? .string("\(lease)") : nil)
    )
  }
}

/// JSON representations shared by the HTTP API and `kvctl -o json`.
package enum JSONReport {
  /// Returns the JSON representation of a lease, including `keys` if provided.
  package static func describe(_ lease: LeaseInfo, _ keys: [[UInt8]]? = nil) -> JSON {
    .members(
      ("lease", .string("\(lease.id)")),
      ("ttlSeconds", .seconds(lease.ttl * 1_000_000)),
      ("remainingSeconds", .seconds(lease.remaining * 1_000_000)),
      ("keyCount", .number(lease.keyCount)),
      ("keys", keys.map { .array($0.map { JSON(bytes: $0) }) })
    )
  }

  /// Returns one object per configurable setting, with sizes in bytes and times in seconds.
  package static func settings(of node: NodeStatus) -> [JSON] {
    ClusterSetting.configurable.map { setting in
      func amount(_ field: StatusField) -> JSON {
        setting == .historyRetention ? .seconds(node[field] &* 1_000_000) : .number(node[field])
      }
      return .members(
        ("name", .string(setting.name)),
        ("value", amount(setting.statusFields.limit)),
        ("used", amount(setting.statusFields.usage)),
        ("configured", .bool(node.isConfigured(setting)))
      )
    }
  }

  package static func describe(_ session: SessionInfo) -> JSON {
    .members(
      ("session", .string("\(session.id)")),
      ("label", JSON(bytes: session.label)),
      ("ttlSeconds", .seconds(session.ttl * 1_000_000)),
      ("remainingSeconds", .seconds(session.remaining * 1_000_000)),
      ("keyCount", .number(session.keyCount)),
      ("lockCount", .number(session.lockRequestCount))
    )
  }

  package static func describe(_ name: [UInt8], _ lock: LockInfo) -> JSON {
    .members(
      ("lock", JSON(bytes: name)),
      ("holderCount", .number(lock.holderCount)),
      ("waiterCount", .number(lock.waiterCount)),
      (
        "lockDelaySeconds",
        lock.remainingLockDelay == 0 ? nil : .seconds(lock.remainingLockDelay * 1_000_000)
      ),
      ("holders", .array(lock.holders.map(describe))),
      ("waiters", .array(lock.waiters.map(describe)))
    )
  }

  package static func describe(_ request: LockRequestInfo) -> JSON {
    .members(
      ("session", .string("\(request.session)")),
      ("label", JSON(bytes: request.label)),
      ("fence", request.token == 0 ? nil : .string("\(request.token)")),
      ("ageSeconds", .seconds(request.age.multipliedReportingOverflow(by: 1_000_000).partialValue)),
      ("mode", .string(["exclusive", "shared", "permits"][Int(min(request.mode, 2))]))
    )
  }
}

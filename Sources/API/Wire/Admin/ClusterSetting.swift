package import RoostBase

/// A replicated setting, which applies to every member.
///
/// Each setting has a 64-bit value, and 0 selects the default. Raw values are part of the wire
/// protocol and must never be reused.
package enum ClusterSetting: UInt8, CaseIterable, Hashable, Sendable {
  /// An operator's limit on the stored data in bytes, which applies if it is below
  /// ``supportedQuota``.
  case storageQuota = 1
  /// The time to retain history, in milliseconds.
  case historyRetention = 3
  /// The limit on the size of the history, in bytes.
  case historySize = 4
  /// The most data that every voter has room for, which the leader derives from their reports.
  case supportedQuota = 5
  /// The ID of the voter that determines ``supportedQuota``.
  case quotaMember = 7
  /// 1 if ``supportedQuota`` was lowered below the usage, and the usage has exceeded it since.
  case isQuotaBelowUsage = 8
  /// The most data that every voter but ``quotaMember`` has room for.
  case nextQuota = 9

  /// The share of the quota at which warnings start.
  package static let quotaWarningPercentage: UInt64 = 80

  /// The settings that an operator can change.
  package static let configurable: [ClusterSetting] = [
    .storageQuota, .historyRetention, .historySize,
  ]

  /// The name used by `kvctl`, error messages, and the audit log.
  package var name: String {
    switch self {
    case .storageQuota: "storage-quota"
    case .historyRetention: "history-retention"
    case .historySize: "history-size"
    case .supportedQuota: "supported-quota"
    case .quotaMember: "quota-member"
    case .isQuotaBelowUsage: "is-quota-below-usage"
    case .nextQuota: "next-quota"
    }
  }

  /// The status fields that report the effective value of the setting's limit, and its usage.
  package var statusFields: (limit: StatusField, usage: StatusField) {
    switch self {
    case .storageQuota, .supportedQuota, .quotaMember, .isQuotaBelowUsage, .nextQuota:
      (.quotaBytes, .quotaUsedBytes)
    case .historyRetention: (.historyRetentionMilliseconds, .historyWindowMilliseconds)
    case .historySize: (.historyLimitBytes, .historyBytes)
    }
  }

  /// The largest valid value, which leaves room for arithmetic without overflow.
  package var maxValue: UInt64 {
    self == .historyRetention ? 3660 * 86_400_000 : self == .quotaMember ? .max : 1 << 56
  }
}

extension ClusterSetting: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    self = try input.readCase("cluster setting")
  }

  package func encode(into output: inout [UInt8]) { output.append(rawValue) }
}

extension NodeStatus {
  /// Returns whether an operator has overridden the setting's default.
  package func isConfigured(_ setting: ClusterSetting) -> Bool {
    self[.configuredSettings] >> UInt64(setting.rawValue) & 1 == 1
  }
}

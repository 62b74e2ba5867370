package import RoostBase

/// A replicated setting, which applies to every member.
///
/// Each setting has a 64-bit value, and 0 selects the default. Raw values are part of the wire
/// protocol and must never be reused.
package enum ClusterSetting: UInt8, CaseIterable, Hashable, Sendable {
  /// The limit on the data that must stay in memory, in bytes.
  case memoryQuota = 1
  /// The limit on the size of the stored data, in bytes.
  case diskQuota = 2
  /// The time to retain history, in milliseconds.
  case historyRetention = 3
  /// The limit on the size of the history, in bytes.
  case historySize = 4
  /// The default for ``memoryQuota``, which the leader derives from the voters' memory limits.
  case defaultMemoryQuota = 5
  /// The default for ``diskQuota``, which the leader derives from the voters' disk sizes.
  case defaultDiskQuota = 6

  /// The settings that an operator can change.
  package static let configurable: [ClusterSetting] = [
    .memoryQuota, .diskQuota, .historyRetention, .historySize,
  ]

  /// The name used by `kvctl`, error messages, and the audit log.
  package var name: String {
    switch self {
    case .memoryQuota: "memory-quota"
    case .diskQuota: "disk-quota"
    case .historyRetention: "history-retention"
    case .historySize: "history-size"
    case .defaultMemoryQuota: "default-memory-quota"
    case .defaultDiskQuota: "default-disk-quota"
    }
  }

  /// The status field that reports the setting's effective value.
  package var statusField: StatusField {
    switch self {
    case .memoryQuota, .defaultMemoryQuota: .memoryQuotaBytes
    case .diskQuota, .defaultDiskQuota: .diskQuotaBytes
    case .historyRetention: .historyRetentionMilliseconds
    case .historySize: .historyLimitBytes
    }
  }

  /// The largest valid value, which leaves room for arithmetic without overflow.
  package var maxValue: UInt64 { self == .historyRetention ? 3660 * 86_400_000 : 1 << 56 }
}

extension ClusterSetting: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    guard let setting = Self(rawValue: try input.read()) else { throw .invalid("cluster setting") }
    self = setting
  }

  package func encode(into output: inout [UInt8]) { output.append(rawValue) }
}

extension NodeStatus {
  /// Returns whether an operator has overridden the setting's default.
  package func isConfigured(_ setting: ClusterSetting) -> Bool {
    self[.configuredSettings] >> UInt64(setting.rawValue) & 1 == 1
  }
}

import RoostBase
import RoostWire

/// The values of the replicated cluster settings, where 0 selects the default.
struct ClusterSettings: Sendable {
  private var values = InlineArray<6, UInt64>(repeating: 0)
  /// The effective quotas, which are `UInt64.max` until they are configured or derived.
  private(set) var quota = Footprint(memory: .max, disk: .max)
  /// A hash of the values, or 0 if none has been set.
  private(set) var hash: UInt64 = 0

  subscript(setting: ClusterSetting) -> UInt64 {
    get { values[Int(setting.rawValue) - 1] }
    set {
      values[Int(setting.rawValue) - 1] = newValue
      quota.memory = value(of: .memoryQuota) ?? value(of: .defaultMemoryQuota) ?? .max
      quota.disk = value(of: .diskQuota) ?? value(of: .defaultDiskQuota) ?? .max
      hash = ClusterSetting.allCases.reduce(0) { hash, setting in
        value(of: setting).map { StateHash.mix(hash ^ $0 ^ UInt64(setting.rawValue) << 57) } ?? hash
      }
    }
  }

  /// Returns a setting's value, or `nil` if it hasn't been set.
  func value(of setting: ClusterSetting) -> UInt64? { self[setting] == 0 ? nil : self[setting] }
}

/// The snapshot format, which is a 1-byte count followed by each setting (1) and its value (8).
extension ClusterSettings: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    self.init()
    for _ in 0..<(try input.read(UInt8.self)) {
      let (setting, value) = (try ClusterSetting(decoding: &input), try input.read(UInt64.self))
      guard value <= setting.maxValue else { throw .invalid("value of \(setting.name)") }
      self[setting] = value
    }
  }

  func encode(into output: inout [UInt8]) {
    let settings = ClusterSetting.allCases.filter { self[$0] != 0 }
    output.append(UInt8(settings.count))
    for setting in settings {
      setting.encode(into: &output)
      output.append(littleEndian: self[setting])
    }
  }
}

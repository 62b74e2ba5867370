import RoostBase
import RoostWire

/// The values of the replicated cluster settings, where 0 selects the default, and the alarms.
struct ClusterSettings: Sendable {
  private var values = InlineArray<9, UInt64>(repeating: 0)
  /// The effective quota, which is `UInt64.max` until it is configured or derived.
  private(set) var quota = UInt64.max
  /// A hash of the values and alarms, or 0 if there are none.
  private(set) var hash: UInt64 = 0
  /// The active alarms, in the order in which they were raised.
  private(set) var alarms: [Alarm] = []
  private(set) var hasNoSpaceAlarm = false

  subscript(setting: ClusterSetting) -> UInt64 {
    get { values[Int(setting.rawValue) - 1] }
    set {
      values[Int(setting.rawValue) - 1] = newValue
      quota = min(value(of: .storageQuota) ?? .max, value(of: .supportedQuota) ?? .max)
      updateHash()
    }
  }

  mutating func setAlarms(_ alarms: [Alarm]) {
    self.alarms = alarms
    hasNoSpaceAlarm = alarms.contains { $0.kind == .noSpace }
    updateHash()
  }

  private mutating func updateHash() {
    hash = ClusterSetting.allCases.reduce(0) { hash, setting in
      value(of: setting).map { StateHash.mix(hash ^ $0 ^ UInt64(setting.rawValue) << 57) } ?? hash
    }
    for alarm in alarms {
      hash = StateHash.mix(StateHash.mix(hash ^ alarm.member) ^ UInt64(alarm.kind.rawValue)) | 1
    }
  }

  /// Returns a setting's value, or `nil` if it hasn't been set.
  func value(of setting: ClusterSetting) -> UInt64? { self[setting] == 0 ? nil : self[setting] }
}

/// The snapshot format, which is a 1-byte count followed by each setting (1) and its value (8).
///
/// If any alarm is active, bit 7 of the count is set, and a 1-byte count and the alarms follow.
extension ClusterSettings: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    self.init()
    let count = try input.read(UInt8.self)
    for _ in 0..<(count & 0x7F) {
      let setting = try ClusterSetting(decoding: &input)
      let value = try input.read(UInt64.self)
      guard value <= setting.maxValue else { throw .invalid("value of \(setting.name)") }
      self[setting] = value
    }
    guard count & 0x80 != 0 else { return }
    var decoded: [Alarm] = []
    for _ in 0..<(try input.read(UInt8.self)) { decoded.append(try Alarm(decoding: &input)) }
    guard (1...Alarm.maxCount).contains(decoded.count) else { throw .invalid("number of alarms") }
    setAlarms(decoded)
  }

  func encode(into output: inout [UInt8]) {
    let settings = ClusterSetting.allCases.filter { self[$0] != 0 }
    output.append(UInt8(settings.count) | (alarms.isEmpty ? 0 : 0x80))
    for setting in settings {
      setting.encode(into: &output)
      output.append(littleEndian: self[setting])
    }
    guard !alarms.isEmpty else { return }
    output.append(UInt8(alarms.count))
    for alarm in alarms { alarm.encode(into: &output) }
  }
}

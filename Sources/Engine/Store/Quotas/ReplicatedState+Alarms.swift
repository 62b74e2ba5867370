import RoostBase
package import RoostWire

/// Alarms, which only admins raise and disarm.
///
/// Unlike a full quota, the NOSPACE alarm also rejects overwrites, as it does in etcd.
extension ReplicatedState {
  package var alarms: [Alarm] { settings.alarms }

  mutating func setAlarm(
    _ alarm: Alarm,
    isActive: Bool,
    into output: inout AppliedOutput
  ) throws(Failure) {
    if !isActive {
      guard alarms.contains(alarm) else { throw Failure(.conditionFailed) }
      settings.setAlarms(alarms.filter { $0 != alarm })
    } else if !alarms.contains(alarm) {
      guard alarms.count < Alarm.maxCount else {
        let message = "\(Alarm.maxCount) alarms are already active"
        throw Failure(.limitReached, detail: UInt64(Alarm.maxCount), bytes: Array(message.utf8))
      }
      settings.setAlarms(alarms + [alarm])
    }
    output.reply(.done)
  }

  /// The error for a write that adds data while the NOSPACE alarm is active.
  static var noSpaceAlarmFailure: Failure {
    let message = "the NOSPACE alarm is active; run 'etcdctl alarm disarm'"
    return Failure(.storageQuotaExceeded, bytes: Array(message.utf8))
  }
}

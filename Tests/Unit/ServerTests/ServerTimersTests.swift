import RoostBase
@testable import RoostServer
import Testing

@Suite struct ServerTimersTests {
  private var timers = ServerTimers(
    ServerSettings(id: NodeID(1), cluster: .zero) { $0 },
    now: .ms(0)
  )

  @Test mutating func periodicTimerRearmsFromFiringTime() {
    let fired = [0, 49, 70, 100, 120].filter { timers.fireHousekeeping(now: .ms($0)) }
    #expect(fired == [0, 70, 120])
  }

  @Test mutating func codecTimersFireInDeadlineOrder() {
    for time: UInt64 in [30, 10, 20] {
      timers.scheduleCodecTimer(for: ConnectionID(token: time), at: .ms(time))
    }
    let fired = [9, 10, 10, 30, 30].map { timers.popDueCodecTimer(now: .ms($0))?.connection.token }
    #expect(fired == [nil, 10, nil, 20, 30])
  }
}

/// The tag byte at the start of an encoded command or operation.
package enum CommandKind: UInt8, Sendable {
  case put = 1
  case delete = 2
  case deleteRange = 3
  case update = 4
  case get = 5
  case range = 6
  case transaction = 7
  case enqueue = 8
  case unlock = 9
  case completeTransaction = 10

  case openSession = 16
  case keepAlive = 17
  case closeSession = 18
  case outcome = 19
  case keepAliveWithGrants = 20

  case grantLease = 32
  case renewLeases = 33
  case revokeLease = 34
  case grantNamedLease = 35

  case acquire = 48
  case release = 49
  case cancelAcquire = 50
  case forceRelease = 51
  case bindPrefix = 52
  case unbindPrefix = 53
  case renewGrant = 54
  case releaseGrant = 55

  case compact = 64
  case compactOnce = 65
  case configure = 66
  case setAlarm = 67

  case machine = 80
  case machineTransaction = 81

  case setUser = 97
  case removeUser = 98
  case addToken = 99
  case removeToken = 100
  case setAuthEnabled = 101
  case setPassword = 102
  case changeUserRules = 103

  /// Whether the command's body starts with a ``MachineCommand``.
  package var runsMachine: Bool { self == .machine || self == .machineTransaction }
}

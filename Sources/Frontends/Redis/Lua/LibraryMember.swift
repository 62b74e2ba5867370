/// A function of the `redis` API or of the supported subset of Lua's standard library.
enum LibraryFunction: String, CaseIterable, Sendable {
  case tonumber, tostring, type, ipairs, pairs, unpack, select, error, assert, pcall
  case redisCall = "redis.call"
  case redisProtectedCall = "redis.pcall"
  case errorReply = "redis.error_reply"
  case statusReply = "redis.status_reply"
  case sha1Hex = "redis.sha1hex"
  case log = "redis.log"
  case replicateCommands = "redis.replicate_commands"
  case setResp = "redis.setresp"
  case floor = "math.floor"
  case ceil = "math.ceil"
  case min = "math.min"
  case max = "math.max"
  case abs = "math.abs"
  case sub = "string.sub"
  case len = "string.len"
  case lower = "string.lower"
  case upper = "string.upper"
  case rep = "string.rep"
  case format = "string.format"
  case insert = "table.insert"
  case remove = "table.remove"
  case concat = "table.concat"
  case getn = "table.getn"
  case tableUnpack = "table.unpack"
}

/// A global table of library members.
enum LibraryTable: String, CaseIterable, Sendable {
  case redis, math, string, table

  private static let redisMembers = redis.makeMembers()
  private static let mathMembers = math.makeMembers()
  private static let stringMembers = string.makeMembers()
  private static let tableMembers = table.makeMembers()

  var members: [LuaTable.Key: LibraryMember] {
    switch self {
    case .redis: Self.redisMembers
    case .math: Self.mathMembers
    case .string: Self.stringMembers
    case .table: Self.tableMembers
    }
  }

  private func makeMembers() -> [LuaTable.Key: LibraryMember] {
    let prefix = rawValue + "."
    var members: [LuaTable.Key: LibraryMember] = [:]
    for (name, member) in LibraryMember.all where name.hasPrefix(prefix) {
      members[.text(HashedBytes(Array(name.utf8.dropFirst(prefix.utf8.count))))] = member
    }
    return members
  }
}

/// A value that the library defines.
enum LibraryMember: Sendable {
  case function(LibraryFunction)
  case table(LibraryTable)
  case number(Double)

  /// All members, keyed by qualified name.
  static let all: [String: LibraryMember] = {
    var members: [String: LibraryMember] = [
      "math.huge": .number(.infinity), "redis.LOG_DEBUG": .number(0),
      "redis.LOG_VERBOSE": .number(1), "redis.LOG_NOTICE": .number(2),
      "redis.LOG_WARNING": .number(3),
    ]
    for function in LibraryFunction.allCases { members[function.rawValue] = .function(function) }
    for table in LibraryTable.allCases { members[table.rawValue] = .table(table) }
    return members
  }()

  var value: LuaValue {
    switch self {
    case .function(let function): .builtIn(function)
    case .table(let table): .library(table)
    case .number(let number): .number(number)
    }
  }
}

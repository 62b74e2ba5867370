/// A function of the `redis` API or of the supported subset of Lua's standard library.
enum LibraryFunction: String, CaseIterable, Sendable {
  case tonumber, tostring, type, ipairs, pairs, next, unpack, select, error, assert, pcall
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
  case sqrt = "math.sqrt"
  case fmod = "math.fmod"
  case pow = "math.pow"
  case exp = "math.exp"
  case logarithm = "math.log"
  case random = "math.random"
  case randomSeed = "math.randomseed"
  case sub = "string.sub"
  case len = "string.len"
  case lower = "string.lower"
  case upper = "string.upper"
  case rep = "string.rep"
  case format = "string.format"
  case byte = "string.byte"
  case char = "string.char"
  case find = "string.find"
  case match = "string.match"
  case gmatch = "string.gmatch"
  case gsub = "string.gsub"
  case insert = "table.insert"
  case remove = "table.remove"
  case concat = "table.concat"
  case getn = "table.getn"
  case tableUnpack = "table.unpack"
  case sort = "table.sort"
  case toBit = "bit.tobit"
  case bitNot = "bit.bnot"
  case bitAnd = "bit.band"
  case bitOr = "bit.bor"
  case bitXor = "bit.bxor"
  case leftShift = "bit.lshift"
  case rightShift = "bit.rshift"
  case arithmeticShift = "bit.arshift"
  case encodeJSON = "cjson.encode"
  case decodeJSON = "cjson.decode"
  case encodeMessagePack = "cmsgpack.pack"
  case decodeMessagePack = "cmsgpack.unpack"
  case packStruct = "struct.pack"
  case unpackStruct = "struct.unpack"
}

/// A global table of library members.
enum LibraryTable: String, CaseIterable, Sendable {
  case redis, math, string, table, bit, cjson, cmsgpack, `struct`

  private static let membersByTable = Dictionary(
    uniqueKeysWithValues: allCases.map { ($0, $0.makeMembers()) }
  )

  var members: [LuaTable.Key: LibraryMember] { Self.membersByTable[self] ?? [:] }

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
  case jsonNull

  /// All members, keyed by qualified name.
  static let all: [String: LibraryMember] = {
    var members: [String: LibraryMember] = [
      "math.huge": .number(.infinity), "redis.LOG_DEBUG": .number(0),
      "redis.LOG_VERBOSE": .number(1), "redis.LOG_NOTICE": .number(2),
      "redis.LOG_WARNING": .number(3), "cjson.null": .jsonNull,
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
    case .jsonNull: .jsonNull
    }
  }
}

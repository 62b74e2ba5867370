import RoostBase

/// A compiled script in the supported subset of Lua 5.1.
///
/// Local variables are resolved to slots, so that accessing one takes constant time. A variable's
/// slot is the number of its function's variables in scope at its declaration. `KEYS` and `ARGV`
/// occupy the script's first two slots. A negative slot, `~index`, refers to a variable that the
/// function has captured from an enclosing one.
struct Script: Sendable {
  /// The cost of scanning one byte of source code.
  private static let sourceByteCost = 8
  /// The approximate size of the instructions for each token.
  private static let tokenByteCount = 64

  let header: ScriptHeader?
  let code: [LuaInstruction]
  /// The approximate memory footprint.
  let byteCount: Int

  init(_ source: [UInt8], _ meter: inout WorkMeter) throws(CommandInterruption) {
    try meter.charge(keys: 8, bytes: Self.sourceByteCost * source.count)
    let maxTokenCount = meter.remaining / WorkBudget.keyCost
    header = try ScriptHeader(source)
    let text = Array(source.dropFirst(header?.byteCount ?? 0))
    var compiler = ScriptCompiler(text, maxTokenCount: maxTokenCount)
    let result = Result { () throws(ScriptError) in try compiler.compile() }
    // If the compiler stopped at its token limit, this charge fails.
    try meter.charge(keys: compiler.tokenCount)
    code = try result.mapError(\.interruption).get()
    byteCount = source.count + compiler.tokenCount * Self.tokenByteCount
  }

  /// Returns the cost of computing the SHA-1 digest of `text`.
  static func digestCost(of text: [UInt8]) -> Int { 2 * WorkBudget.requestCost + 16 * text.count }
}

/// An error in compiling a script.
struct ScriptError: Error, Hashable, Sendable {
  let message: String
  let line: Int

  init(_ message: String, line: Int) {
    self.message = message
    self.line = line
  }

  var interruption: CommandInterruption {
    .failure("ERR Error compiling script (new function): user_script:\(line): \(message)")
  }
}

extension String {
  /// Creates a status or error message from text that a script supplied, truncating it.
  init(scriptMessage text: [UInt8]) {
    self.init(decoding: text.prefix(RedisLimits.maxScriptMessageBytes), as: UTF8.self)
  }
}

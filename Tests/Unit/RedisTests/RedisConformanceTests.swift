import Testing

/// Edge cases in which the differential test found that Roost differed from Redis 7.0.
@Suite struct RedisConformanceTests {
  private var client = RedisTestClient()

  @Test mutating func optionsAreCheckedInRedisOrder() {
    client.expectTranscript(
      """
      GETEX a EX junk -> $-1
      GETEX a junk -> -ERR syntax error
      SET a 1 EX junk junk -> -ERR syntax error
      SET a 1 NX NX EX 5 EX 50 -> +OK
      TTL a -> :50
      EXPIRE a junk XX other -> -ERR Unsupported option other
      EXPIRE a 5 GT LT -> -ERR GT and LT options at the same time are not compatible
      SCAN x y -> -ERR invalid cursor
      SCAN 0 COUNT TYPE list -> -ERR value is not an integer or out of range
      COPY a b DB 4294967296 -> -ERR value is out of range, value must between -2147483648 and 2147483647
      SELECT junk -> -ERR value is not an integer or out of range
      """
    )
  }

  @Test mutating func getRangeClampsNegativeEnd() {
    client.expectTranscript(
      """
      SET a xyz -> +OK
      GETRANGE a -100 -100 -> $1 x
      GETRANGE a 0 -100 -> $1 x
      """
    )
    #expect(client.send("GETRANGE a -50 -100") == "$0 ")
  }

  @Test mutating func invalidSubcommandAbortsTransaction() {
    client.expectTranscript(
      """
      MULTI -> +OK
      CLIENT GETNAME x -> -ERR wrong number of arguments for 'client|getname' command
      SCRIPT junk -> -ERR unknown subcommand 'junk'. Try SCRIPT HELP.
      EXEC -> -EXECABORT Transaction discarded because of previous errors.
      """
    )
  }

  @Test mutating func invalidExecEndsTransaction() {
    client.expectTranscript(
      """
      MULTI -> +OK
      EXEC x -> -EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command
      EXEC -> -ERR EXEC without MULTI
      """
    )
  }

  @Test(arguments: [
    ("return {err = 'BUSY'}", "-BUSY"), ("return redis.error_reply('BUSY')", "-ERR BUSY"),
    ("return redis.error_reply('-A b')", "-A b"), ("return type(redis.pcall())", "$5 table"),
    ("return type(redis.pcall('get', {}))", "$5 table"),
  ])
  mutating func scriptErrorsMatchRedis(script: String, expectedReply: String) {
    #expect(client.call("EVAL", script, "0") == expectedReply)
  }

  @Test mutating func scriptsReportInvalidCallsLikeRedis() {
    let script = "return redis.pcall(ARGV[1])"
    #expect(
      client.call("EVAL", script, "0", "GET")
        == "-ERR Wrong number of args calling Redis command from script"
    )
    #expect(
      client.call("EVAL", script, "0", "NOSUCH") == "-ERR Unknown Redis command called from script"
    )
  }
}

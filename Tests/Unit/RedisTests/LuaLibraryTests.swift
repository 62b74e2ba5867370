@testable import RoostRedis
import TestSupport
import Testing

@Suite struct LuaLibraryTests {
  private var client = RedisTestClient()

  /// The expected values are the results of Redis 7.0.15.
  @Test(arguments: [
    ("('%.3f %.0f %.0f %f'):format(2.0005, 0.5, 1.5, 1e-7)", "2.001 0 2 0.000000"),
    ("('%.17g %g %g %g'):format(0.1, 1e-5, 999999.5, 0)", "0.10000000000000001 1e-05 1e+06 0"),
    ("('%e %.0E %.2f'):format(12345.678, 9.5e300, 9.999)", "1.234568e+04 1E+301 10.00"),
    ("('%5d|%-5d|%05d|%+d|%.3d'):format(1, 2, -3, 4, 5)", "    1|2    |-0003|+4|005"),
    ("('%x %X %o %c %%'):format(255, 255, 8, 65)", "ff FF 10 A %"),
    ("('%5s|%-5s|%.2s|%08.2f'):format('a', 'b', 'xyz', -1.5)", "    a|b    |xy|-0001.50"),
    (
      "1e14, 123456789012345, 0.0001, 5e-324, -1 / 0",
      "1e+14 1.2345678901234e+14 0.0001 4.9406564584125e-324 -inf"
    ),
    ("('%.17g %.17g'):format(2 ^ 0.5, 10 ^ -3)", "1.4142135623730951 0.001"),
    ("math.pow(10, 15), (-2) ^ -3, 0 ^ -1, 27 ^ (1 / 3)", "1e+15 -0.125 inf 3"),
    (
      "math.exp(1), math.log(10), math.log(0), math.sqrt(2)",
      "2.718281828459 2.302585092994 -inf 1.4142135623731"
    ),
    ("math.fmod(-7, 3), -7 % 3, math.random(4, 4)", "-1 2 4"),
    ("tonumber('-inf'), tonumber('1.5', 10), tonumber('fin')", "-inf 1.5 nil"),
    ("bit.band(13, 7, 6), bit.bor(1, 8), bit.bxor(3, 1), bit.bnot(0)", "4 9 2 -1"),
    ("bit.lshift(1, 31), bit.rshift(-1, 28), bit.arshift(-16, 34)", "-2147483648 15 -4"),
    ("bit.tobit(2 ^ 32 + 5)", "5"),
    ("string.char(65, 66), ('abc'):byte(-2, 9)", "AB 98 99"),
    ("('a.b'):find('.', 1, true)", "2 2"),
    ("('key:12'):find('(%a+):()')", "1 4 key 5"),
    ("('abc'):find('', 10)", "4 3"),
    ("('abc'):find('^b'), ('abc'):find('c$')", "nil 3 3"),
    ("('  a b '):match('^%s*(.-)%s*$')", "a b"),
    ("('f(a(b)c)d'):match('%b()'), ('xaab'):match('(.)%1')", "(a(b)c) a"),
    ("('a]-Z9'):match('[]%-]+'), ('abZ9'):match('[^a-z]%d?')", "]- Z9"),
    ("('one two'):gsub('%f[%w]%w', string.upper)", "One Two 2"),
    ("('a=1, b=2'):gsub('(%w)=(%w)', '%2%%%1', 1)", "1%a, b=2 1"),
    ("('abc'):gsub('x*', '-')", "-a-b-c- 4"),
    ("('a b'):gsub('%a', {a = 1})", "1 b 2"),
    ("table.concat({1, 2, 3, 4}, '-', 2, 3), select(-1, 'a', 'b')", "2-3 b"),
    ("next({}), next({5, k = 6}, 1)", "nil k 6"),
    ("cjson.encode({1, 0.5, 'a', {}, {k = cjson.null}, true})", #"[1,0.5,"a",{},{"k":null},true]"#),
    (#"cjson.encode({[3] = 1}), cjson.encode('/\n\1')"#, #"[null,null,1] "\/\n\u0001""#),
    (#"cjson.encode(cjson.decode(' [1e2, {"a" : [null]}, -0.5] '))"#, #"[100,{"a":[null]},-0.5]"#),
    (#"cjson.decode('"\\ud83d\\ude00\\t"'):byte(1, -1)"#, "240 159 152 128 9"),
    (#"cjson.decode(cjson.encode('\255\0')):byte(1, -1)"#, "255 0"),
    ("cmsgpack.pack(-33, 256, 0.5):byte(1, -1)", "208 223 205 1 0 202 63 0 0 0"),
    ("cmsgpack.pack({1, {a = false}}):byte(1, -1)", "146 1 129 161 97 194"),
    ("cmsgpack.unpack(cmsgpack.pack(-2 ^ 40, 0.1, 'a', nil, 200))", "-1099511627776 0.1 a nil 200"),
    ("#cmsgpack.unpack(cmsgpack.pack({('x'):rep(300):byte(1, -1)}))", "300"),
    ("struct.unpack('Bc0I', struct.pack('Bc0I', 2, 'id', '7'))", "id 7 8"),
    ("struct.pack('>h<I3xs', -2, 258, 'a'):byte(1, -1)", "255 254 2 1 0 0 97 0"),
    ("struct.unpack('>bdfs', 'x' .. struct.pack('>bdfs', -1, 0.1, 2, 'a'), 2)", "-1 0.1 2 a 17"),
  ])
  mutating func functionReturnsSameValuesAsRedis(expression: String, expected: String) {
    let script = """
      local function join(...)
        local texts = {}
        for i = 1, select('#', ...) do texts[i] = tostring((select(i, ...))) end
        return table.concat(texts, ' ')
      end
      return join(\(expression))
      """
    #expect(client.call("EVAL", script, "0") == "$\(expected.utf8.count) \(expected)")
  }

  @Test(arguments: [
    ("local t = {3, 1, 2, 5, 4} table.sort(t) return table.concat(t)", "$5 12345"),
    (
      "local t = {1, 3, 2} table.sort(t, function(a, b) return a > b end) return t", "*3 :3 :2 :1"
    ),
    ("local t = {1, 2, 3} table.sort(t, function() t[#t] = nil return true end) return #t", ":3"),
    ("local s = '' for k, v in ('a=1 b=2'):gmatch('(.)=(.)') do s = s .. v end return s", "$2 12"),
    ("local t = {1, 2, k = 3} for k in next, t do t[k] = nil end return next(t) == nil", ":1"),
    ("local t = {n = 1} function t:add(n) return self.n + n end return t:add(2)", ":3"),
    ("local t = {} table.insert(t, 2, 'b') table.insert(t, 'a') return #t + #{1, nil}", ":3"),
    (
      "math.randomseed(1) local a = math.random() math.randomseed(1) return a == math.random()",
      ":1"
    ),
    ("local a, b = math.random(), math.random() return a ~= b and a >= 0 and a < 1", ":1"),
    ("return redis.call('incr', 'key:' .. math.random(1e9))", ":1"),
    ("return redis.call('echo', 0.1)", "$19 0.10000000000000001"),
  ])
  mutating func scriptReturnsExpectedReply(script: String, reply: String) {
    #expect(client.call("EVAL", script, "0") == reply)
  }

  @Test(
    .slow,
    .largeStack,
    arguments: [
      ("('a'):find('[a')", "malformed pattern"), ("('a'):find('%')", "malformed pattern"),
      ("('a'):match('(a')", "unfinished capture"), ("('a'):match('a)')", "invalid pattern capture"),
      ("('a'):gsub('a', '%2')", "invalid capture index"),
      ("('a'):match(('a?'):rep(1000))", "pattern too complex"),
      ("('a'):rep(40):match(('a*'):rep(40) .. 'b')", "work limit"),
      ("pcall(string.find, ('a'):rep(1e5), ('a'):rep(1e4) .. 'b', 1, true)", "work limit"),
      ("('a'):rep(1e4):gsub('.', function() return ARGV[1] end)", "too large"),
      ("local function f() ('a'):gsub('a', f) end f()", "nested too deeply"),
      ("local function f() table.sort({1, 2}, f) end f()", "nested too deeply"),
      ("table.sort({1, 'a'})", "attempt to compare"),
      ("table.concat({}, '', 1, 1e9)", "invalid value"),
      ("('%100d'):format(1)", "invalid format"), ("('%y'):format(1)", "invalid option"),
      ("local t = {} t[1] = t cjson.encode(t)", "nested too deeply"),
      ("local t = {} t[1] = t cmsgpack.pack(t)", "nested too deeply"),
      ("local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)", "work limit"),
      ("local t = {} for i = 1, 60 do t = {t, t} end cmsgpack.pack(t)", "work limit"),
      ("cjson.decode(('['):rep(1e4))", "nested too deeply"),
      (#"cmsgpack.unpack(('\145'):rep(1e4))"#, "nested too deeply"),
      (#"cmsgpack.unpack('\221\255\255\255\255')"#, "too short"),
      ("cjson.encode({[1e9] = 1})", "excessively sparse"), ("cjson.encode(0 / 0)", "NaN"),
      ("cjson.decode('[1,]')", "expected value at character 4"),
      ("struct.unpack('Bc0', 'z')", "too short"), ("struct.pack('c999999999', '')", "too short"),
      ("math.random(0)", "interval is empty"), ("redis.setresp(3)", "only RESP2"),
    ]
  )
  mutating func invalidOrExpensiveCallFails(script: String, reason: String) {
    let reply = client.call("EVAL", script, "0", String(repeating: "x", count: 1 << 16))
    #expect(reply.hasPrefix("-ERR ") && reply.contains(reason), "\(reply)")
  }

  @Test mutating func headerDeclaresWhetherScriptWrites() {
    let reader = "#!lua flags=no-writes,allow-stale\n"
    let write = "return redis.call('incr', 'n')"
    #expect(client.call("EVAL", "#!lua\n" + write, "0") == ":1")
    #expect(client.call("EVAL", reader + write, "0").contains("not allowed from read-only"))
    #expect(client.call("EVAL_RO", reader + "return redis.call('get', 'n')", "0") == "$1 1")
    #expect(client.call("EVAL_RO", "#!lua\nreturn 1", "0").contains("with write flag"))
    #expect(client.call("EVAL", "#!lua\nreturn +", "0").contains("user_script:2:"))
    for header in ["#!python\n", "#!lua name=x\n", "#!lua flags=fast\n", "#!lua"] {
      #expect(client.call("EVAL", header, "0").contains("shebang"))
    }
  }
}

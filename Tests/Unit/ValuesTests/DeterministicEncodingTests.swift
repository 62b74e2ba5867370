import RoostValues
import Testing

@Suite struct DeterministicEncodingTests {
  private struct Box<Value: Codable & Sendable>: Codable, Storable { var value: Value }
  private struct Point: Codable, Hashable { var x: Int }
  private enum Color: String, Codable { case red, green, blue }

  private func json<Value: Codable & Sendable & Equatable>(_ value: Value) throws -> String {
    let bytes = try Box(value: value).encoded()
    #expect(try Box<Value>(decoding: bytes).value == value)
    return String(decoding: bytes.dropFirst(#"{"value":"#.count).dropLast(), as: UTF8.self)
  }

  @Test func sortsSets() throws {
    #expect(try json(Set([10, 9, -3, 100])) == "[-3,9,10,100]")
    #expect(try json(Set(["b", "ab", "c", "a"])) == #"["a","ab","b","c"]"#)
    #expect(try json(Set([UInt64.max, .max - 1])) == "[\(UInt64.max - 1),\(UInt64.max)]")
    #expect(try json(Set<Int>()) == "[]")
  }

  @Test func sortsDictionariesWithAnyKeyType() throws {
    #expect(try json([Color.red: 1, .green: 2, .blue: 3]) == #"["blue",3,"green",2,"red",1]"#)
    #expect(try json([Point(x: 2): 1, Point(x: 1): 2]) == #"[{"x":1},2,{"x":2},1]"#)
    #expect(try json([2: "b", 1: "a"]) == #"{"1":"a","2":"b"}"#)
  }

  @Test func sortsNestedCollectionsButNotArrays() throws {
    let nested: [Set<Set<Int>>?] = [[[4, 3], [2, 1], [6, 5]], nil, [[0]]]
    #expect(try json(nested) == "[[[1,2],[3,4],[5,6]],null,[[0]]]")
    #expect(try json(["k": Set(1...20)]) == #"{"k":\#(try json(Array(1...20)))}"#)
  }
}

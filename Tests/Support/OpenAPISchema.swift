import Foundation
package import RoostBase
import Testing

/// Checks responses against the schemas in the OpenAPI document.
///
/// Unlike a standard validator, it rejects fields and values that a schema doesn't list.
package enum OpenAPISchema {
  package static let document: JSON = {
    let path = "Sources/Frontends/CAssets/Assets/openapi.json"
    guard let data = try? Data(contentsOf: repositoryRoot.appending(path: path)),
      let document = try? JSON(decoding: Array(data))
    else { preconditionFailure("failed to read \(path)") }
    return document
  }()

  /// Records an issue for each difference between a response under `/v1/` and its schema.
  package static func check(_ body: String, _ status: String, to requestLine: String) {
    let words = requestLine.split(separator: " ")
    guard words.count >= 2, words[1].hasPrefix("/v1/") else { return }
    let path = String(words[1].prefix { $0 != "?" })
    for (text, schema) in values(in: body, status, words[0].lowercased(), path) {
      guard let value = try? JSON(decoding: Array(text)) else {
        Issue.record("\(requestLine.prefix(100)) returned invalid JSON")
        continue
      }
      for difference in differences(between: value, and: schema) {
        Issue.record("\(requestLine.prefix(100)) differs from openapi.json: \(difference)")
      }
    }
  }

  /// Returns the JSON values in a response, each with its schema.
  private static func values(
    in body: String,
    _ status: String,
    _ method: String,
    _ path: String
  ) -> [(ArraySlice<UInt8>, JSON?)] {
    let bytes = Array(body.utf8)[...]
    guard status.hasPrefix("200") else { return bytes.isEmpty ? [] : [(bytes, named("Error"))] }
    let item = members(of: document["paths"]).first {
      $0.name == path || $0.name.hasSuffix("}") && path.hasPrefix($0.name.prefix { $0 != "{" })
    }
    let content = item?.value[method]?["responses"]?["200"]?["content"]
    if content?["application/octet-stream"] != nil { return [] }
    guard content?["text/event-stream"] != nil else {
      // The caller checks a chunked body after joining its chunks.
      return body.hasPrefix("{") ? [(bytes, content?["application/json"]?["schema"])] : []
    }
    let schemas = ["event: end": "Error", "event: history": "SampleHistory"]
    let lines = bytes.split(separator: 10)
    return zip([[]] + lines, lines).filter { $1.starts(with: "data: ".utf8) }.map {
      let name = schemas[String(decoding: $0, as: UTF8.self)]
      return ($1.dropFirst(6), named(name ?? (path == "/v1/live" ? "Status" : "Change")))
    }
  }

  package static func named(_ name: String) -> JSON? { document["components"]?["schemas"]?[name] }

  package static func members(of json: JSON?) -> [JSON.Member] {
    if case .object(let members)? = json { members } else { [] }
  }

  package static func elements(of json: JSON?) -> [JSON] {
    if case .array(let elements)? = json { elements } else { [] }
  }

  /// Returns a description of each part of a value that its schema doesn't allow.
  package static func differences(between value: JSON, and schema: JSON?) -> [String] {
    guard let schema else { return ["no schema"] }
    if case .string(let reference)? = schema["$ref"] {
      return differences(between: value, and: named("\(reference.split(separator: "/")[3])"))
    }
    if let options = schema["oneOf"] {
      let matches = elements(of: options).count { differences(between: value, and: $0).isEmpty }
      return matches == 1 ? [] : ["matches \(matches) alternatives"]
    }
    if let cases = schema["x-extensible-enum"], !elements(of: cases).contains(value) {
      return ["\(value) is not in the enum"]
    }
    switch (value, schema["type"]) {
    case (.object(let fields), .string("object")?):
      guard let properties = schema["properties"] else { return [] }
      let present = fields.map { JSON.string($0.name) }
      let missing = elements(of: schema["required"]).filter { !present.contains($0) }
      return missing.map { "missing \($0)" }
        + fields.flatMap { field in
          differences(between: field.value, and: properties[field.name])
            .map { "\(field.name): \($0)" }
        }
    case (.array(let elements), .string("array")?):
      return elements.flatMap { differences(between: $0, and: schema["items"]) }
    case (.number(let text), .string("integer")?) where !text.contains("."): return []
    case (.number, .string("number")?), (.string, .string("string")?), (.bool, .string("boolean")?):
      return []
    case (.null, _) where schema["nullable"] == .bool(true): return []
    default: return ["wrong type"]
    }
  }
}

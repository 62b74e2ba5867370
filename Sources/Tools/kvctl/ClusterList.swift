import RoostCLI
import RoostClient
import RoostPlatform

/// The clusters that this user knows by name: a line each, `NAME ADDRESS,ADDRESS...`, the chosen one behind a `*`.
///
/// Behind the addresses may stand the files for TLS: `tls-authority=FILE tls-certificate=FILE tls-key=FILE`.
///
/// The file is `clusters` in `$ROOST_HOME`, else in `roost` in the user's folder for settings. `./cluster.sh start` adds its cluster.
struct ClusterList {
  struct Item {
    let name: String
    var endpoints: [String]
    var tls: ClientTLS?
    var isChosen = false
  }

  private(set) var items: [Item] = []

  subscript(name: String) -> Item? { items.first { $0.name == name } }

  var chosen: Item? { items.first(where: \.isChosen) }

  static func endpoints(_ text: String) -> [String] {
    text.split(separator: ",").map { String($0.drop { $0 == " " }) }.filter { !$0.isEmpty }
  }

  // MARK: The file

  /// Where this user's settings are; nil if there is no such place.
  static var folder: String? {
    func folder(_ name: String) -> String? {
      Process.environment(name).flatMap { $0.isEmpty ? nil : $0 }
    }
    if let own = folder("ROOST_HOME") { return own }
    return (folder("XDG_CONFIG_HOME") ?? folder("HOME").map { $0 + "/.config" }).map {
      $0 + "/roost"
    }
  }

  /// Where the tokens for clusters are, each under the cluster's name.
  static var tokenFolder: String? { folder.map { $0 + "/tokens" } }

  /// The file with the token for a cluster, if there is one.
  static func tokenFile(of name: String) -> String? {
    guard let path = tokenFolder.map({ "\($0)/\(name)" }) else { return nil }
    return WholeFile.exists(path) ? path : nil
  }

  static func read() throws(UsageError) -> ClusterList {
    var list = ClusterList()
    guard let folder else { return list }
    let path = folder + "/clusters"
    let bytes: [UInt8]?
    do throws(SystemError) {
      bytes = try WholeFile.read(Array(path.utf8), limit: 1 << 20)
    } catch {
      guard error.isAbsent else { throw UsageError("\(error)") }
      return list
    }
    let text = String(decoding: bytes ?? [], as: UTF8.self)
    for (number, line) in text.split(separator: "\n", omittingEmptySubsequences: false).enumerated()
    {
      var words = line.split(separator: " ")
      guard !words.isEmpty, !line.hasPrefix("#") else { continue }
      let isChosen = words[0] == "*"
      if isChosen { words.removeFirst() }
      guard words.count >= 2, let tls = files(words.dropFirst(2)) else {
        throw UsageError("\(path):\(number + 1) is no line NAME ADDRESS,ADDRESS: \(line)")
      }
      list.items.append(
        Item(
          name: String(words[0]),
          endpoints: endpoints(String(words[1])),
          tls: tls,
          isChosen: isChosen
        )
      )
    }
    return list
  }

  /// Reads the words behind the addresses; nil if they are none of those that ``words(for:)`` writes.
  private static func files(_ words: ArraySlice<Substring>) -> ClientTLS?? {
    var files: [Substring: String] = [:]
    for word in words {
      let halves = word.split(separator: "=", maxSplits: 1)
      guard halves.count == 2, ["tls-ca", "tls-certificate", "tls-key"].contains(halves[0])
      else { return nil }
      files[halves[0]] = String(halves[1])
    }
    guard let authority = files["tls-ca"] else { return files.isEmpty ? .some(nil) : nil }
    return ClientTLS(
      authority: authority,
      certificate: files["tls-certificate"],
      key: files["tls-key"]
    )
  }

  private static func words(for tls: ClientTLS?) -> String {
    guard let tls else { return "" }
    return " tls-authority=\(tls.authority)"
      + (tls.certificate.map { " tls-certificate=\($0)" } ?? "")
      + (tls.key.map { " tls-key=\($0)" } ?? "")
  }

  private func write() throws(UsageError) {
    guard let folder = Self.folder else {
      throw UsageError("there is no folder for the list: HOME is not set")
    }
    let lines = items.map { item in
      "\(item.isChosen ? "*" : " ") \(item.name) \(item.endpoints.joined(separator: ","))\(Self.words(for: item.tls))\n"
    }
    do throws(SystemError) {
      try WholeFile.makeDirectory(folder)
      try WholeFile.write(Array(lines.joined().utf8), to: folder + "/clusters")
    } catch {
      throw UsageError("\(error); the list is as it was")
    }
  }

  // MARK: Changes

  /// Adds a cluster, or changes its addresses, and its files if some are named; the first one is chosen.
  mutating func add(
    _ name: String,
    _ endpoints: [String],
    _ tls: ClientTLS?
  ) throws(UsageError) {
    for file in [tls?.authority, tls?.certificate, tls?.key].compactMap(\.self) {
      guard file.hasPrefix("/"), !file.contains(where: \.isWhitespace) else {
        throw UsageError("the list needs a whole path without spaces, from / on, not '\(file)'")
      }
    }
    if let place = items.firstIndex(where: { $0.name == name }) {
      items[place].endpoints = endpoints
      items[place].tls = tls ?? items[place].tls
    } else {
      items.append(Item(name: name, endpoints: endpoints, tls: tls, isChosen: chosen == nil))
    }
    try write()
  }

  mutating func choose(_ name: String) throws(UsageError) {
    for place in items.indices { items[place].isChosen = items[place].name == name }
    try write()
  }

  mutating func remove(_ name: String) throws(UsageError) {
    items.removeAll { $0.name == name }
    try write()
  }
}

import RoostCLI
import RoostClient
import RoostPlatform

/// The user's saved clusters.
///
/// Each line of the file has the form `NAME ADDRESS,ADDRESS...`, optionally followed by
/// `tls-ca=FILE tls-certificate=FILE tls-key=FILE`. A leading `*` marks the current cluster. In a
/// file's path, a space is written as `%20`, and a percent sign as `%25`.
///
/// The file is named `clusters` and is stored in `$ROOST_HOME`, `$XDG_CONFIG_HOME/roost`, or
/// `~/.config/roost`, in order of preference. `./cluster.sh start` adds its cluster to the list.
struct ClusterList {
  struct Item {
    let name: String
    var endpoints: [String]
    var tls: ClientTLS?
    var isCurrent = false

    /// Returns whether the saved token applies with these TLS settings.
    ///
    /// A token overrides a certificate, so it would replace the identity of any other certificate.
    func sharesIdentity(with other: ClientTLS?) -> Bool {
      other?.certificate.map { (try? Process.absolutePath($0)) == tls?.certificate } ?? true
    }
  }

  private(set) var items: [Item] = []

  subscript(name: String) -> Item? { items.first { $0.name == name } }

  var current: Item? { items.first(where: \.isCurrent) }

  /// Returns the cluster that has all of the given addresses.
  ///
  /// If several do, prefers the one that `ROOST_CLUSTER` names, and then the current one.
  func cluster(containing addresses: [String]) -> Item? {
    let wanted = Set(addresses.map { $0.lowercased() })
    let matches = items.filter { wanted.isSubset(of: $0.endpoints.map { $0.lowercased() }) }
    return matches.first { $0.name == Process.environment("ROOST_CLUSTER") }
      ?? matches.first(where: \.isCurrent) ?? matches.first
  }

  /// A warning for each variable in the environment that takes precedence over the current cluster.
  static var overrideWarnings: [String] {
    ["ROOST_ENDPOINTS", "ROOST_CLUSTER"].filter { Process.environment($0) != nil }
      .map { "\($0) overrides the current cluster; unset it" }
  }

  // MARK: Persistence

  /// The user's configuration directory, or `nil` if the environment doesn't specify one.
  static var configDirectory: String? {
    func nonEmptyVariable(_ name: String) -> String? {
      Process.environment(name).flatMap { $0.isEmpty ? nil : $0 }
    }
    if let roostHome = nonEmptyVariable("ROOST_HOME") { return roostHome }
    return (nonEmptyVariable("XDG_CONFIG_HOME") ?? nonEmptyVariable("HOME").map { $0 + "/.config" })
      .map {
        $0 + "/roost"
      }
  }

  /// The directory of access tokens, with one file named after each cluster.
  static var tokenDirectory: String? { configDirectory.map { $0 + "/tokens" } }

  /// Returns whether a name can be a field in the list and a file in the token directory.
  static func isValidName(_ name: String) -> Bool {
    !["", ".", ".."].contains(name) && !name.contains { $0.isWhitespace || "*/".contains($0) }
  }

  /// Returns the path of a cluster's token file, or `nil` if it doesn't exist.
  static func tokenFile(of name: String) -> String? {
    guard isValidName(name), let path = tokenDirectory.map({ "\($0)/\(name)" }) else { return nil }
    return WholeFile.exists(path) ? path : nil
  }

  /// Copies a token to the file from which commands read it when they use the cluster.
  static func saveToken(from path: String, for name: String) throws(UsageError) {
    guard let directory = tokenDirectory else {
      throw UsageError("cannot save the token: set HOME or ROOST_HOME")
    }
    do throws(SystemError) {
      let token = try File.contents(of: path, limit: 4096)
      try WholeFile.makeDirectory(directory)
      try WholeFile.write(token, to: "\(directory)/\(name)")
    } catch {
      throw UsageError("cannot save the token: \(error)")
    }
  }

  static func read() throws(UsageError) -> ClusterList {
    var list = ClusterList()
    guard let configDirectory else { return list }
    let path = configDirectory + "/clusters"
    let bytes: [UInt8]?
    do throws(SystemError) {
      bytes = try WholeFile.read(Array(path.utf8), limit: 1 << 20)
    } catch {
      guard error.isMissing else { throw UsageError("\(error)") }
      return list
    }
    let text = String(decoding: bytes ?? [], as: UTF8.self)
    for (lineIndex, line) in text.split(separator: "\n", omittingEmptySubsequences: false)
      .enumerated()
    {
      var fields = line.split(separator: " ")
      guard !fields.isEmpty, !line.hasPrefix("#") else { continue }
      let isCurrent = fields[0] == "*"
      if isCurrent { fields.removeFirst() }
      guard fields.count >= 2, let tls = parseTLSFields(fields.dropFirst(2)) else {
        throw UsageError(
          "\(path):\(lineIndex + 1): expected NAME ADDRESS[,ADDRESS...], got '\(line)'"
        )
      }
      list.items.append(
        Item(
          name: String(fields[0]),
          endpoints: EndpointList(String(fields[1])).addresses,
          tls: tls,
          isCurrent: isCurrent
        )
      )
    }
    return list
  }

  /// Parses the TLS fields that follow the addresses.
  ///
  /// Returns `.some(nil)` if there are no fields, or `nil` if they are malformed.
  private static func parseTLSFields(_ words: ArraySlice<Substring>) -> ClientTLS?? {
    var files: [Substring: String] = [:]
    for field in words {
      let pair = field.split(separator: "=", maxSplits: 1)
      guard pair.count == 2, ["tls-ca", "tls-certificate", "tls-key"].contains(pair[0]) else {
        return nil
      }
      files[pair[0]] = unescaped(String(pair[1]))
    }
    guard let authority = files["tls-ca"] else { return files.isEmpty ? .some(nil) : nil }
    return ClientTLS(
      authority: authority,
      certificate: files["tls-certificate"],
      key: files["tls-key"]
    )
  }

  private static func tlsFields(for tls: ClientTLS?) -> String {
    guard let tls else { return "" }
    return " tls-ca=\(escaped(tls.authority))"
      + (tls.certificate.map { " tls-certificate=\(escaped($0))" } ?? "")
      + (tls.key.map { " tls-key=\(escaped($0))" } ?? "")
  }

  private static func escaped(_ path: String) -> String {
    path.replacing("%", with: "%25").replacing(" ", with: "%20")
  }

  private static func unescaped(_ field: String) -> String {
    field.replacing("%20", with: " ").replacing("%25", with: "%")
  }

  /// Throws if the path of a TLS file can't be saved in the list.
  static func validate(tlsFile path: String) throws(UsageError) {
    guard path.hasPrefix("/"), !escaped(path).contains(where: \.isWhitespace) else {
      throw UsageError(
        "invalid TLS file '\(path)': expected an absolute path with no whitespace other than spaces"
      )
    }
  }

  private func write() throws(UsageError) {
    guard let directory = Self.configDirectory else {
      throw UsageError("cannot save the cluster list: set HOME or ROOST_HOME")
    }
    let lines = items.map { item in
      """
      \(item.isCurrent ? "*" : " ") \(item.name) \(item.endpoints.joined(separator: ","))\
      \(Self.tlsFields(for: item.tls))\n
      """
    }
    do throws(SystemError) {
      try WholeFile.makeDirectory(directory)
      try WholeFile.write(Array(lines.joined().utf8), to: directory + "/clusters")
    } catch {
      throw UsageError("\(error); the cluster list was not changed")
    }
  }

  // MARK: Editing

  /// Adds or updates a cluster, keeping its existing TLS settings if `tls` is `nil`.
  ///
  /// A new cluster becomes the current one if none is selected.
  mutating func add(
    _ name: String,
    _ endpoints: [String],
    _ tls: ClientTLS?
  ) throws(UsageError) {
    for file in [tls?.authority, tls?.certificate, tls?.key].compactMap(\.self) {
      try Self.validate(tlsFile: file)
    }
    if let index = items.firstIndex(where: { $0.name == name }) {
      items[index].endpoints = endpoints
      items[index].tls = tls ?? items[index].tls
    } else {
      items.append(Item(name: name, endpoints: endpoints, tls: tls, isCurrent: current == nil))
    }
    try write()
  }

  mutating func select(_ name: String) throws(UsageError) {
    for index in items.indices { items[index].isCurrent = items[index].name == name }
    try write()
  }

  /// Removes a cluster and its token, which would otherwise be sent to the next one of that name.
  mutating func remove(_ name: String) throws(UsageError) {
    items.removeAll { $0.name == name }
    try write()
    guard let file = Self.tokenFile(of: name) else { return }
    WholeFile.remove(file)
    if WholeFile.exists(file) { throw UsageError("removed \(name), but cannot delete \(file)") }
  }
}

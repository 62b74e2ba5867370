import RoostBase
import RoostCLI
import RoostPlatform

/// The description of a cluster from which `kvctl setup` generates certificates and config files.
///
/// It's stored as `setup.conf`, so that later runs can add hosts and renew certificates.
struct ClusterPlan {
  private static let fields = [
    Option("name", .text(""), help: nil), Option("cluster-id", .text(""), help: nil),
    Option("initial-hosts", .text(""), help: nil), Option("added-hosts", .text(""), help: nil),
    Option("san", .text(""), help: nil), Option("shared", help: nil),
  ]

  let name: String
  let clusterID: String
  let initialHosts: [HostAddress]
  private(set) var addedHosts: [HostAddress] = []
  /// Additional host names and IP addresses for every member certificate.
  var extraNames: [String] = []
  /// Whether all hosts use the same certificate and config file.
  let isShared: Bool

  /// All hosts, in order of member ID starting at 1.
  var hosts: [HostAddress] { initialHosts + addedHosts }

  /// Creates the plan of a new cluster with a random cluster ID.
  init(name: String, hosts: [HostAddress], isShared: Bool) {
    self.name = name
    clusterID = String(hexadecimal: SystemRandom.next() | 1)
    initialHosts = hosts
    self.isShared = isShared
  }

  /// Parses the contents of `setup.conf`.
  init(_ text: String, path: String) throws(UsageError) {
    var file = Arguments(configuration: text, path: path, options: Self.fields)
    try file.validate(allowingRepeats: false)
    if let field = ["name", "cluster-id", "initial-hosts"].first(where: { !file.has($0) }) {
      throw UsageError("\(path) has no '\(field)' line")
    }
    name = try file.string("name")
    clusterID = try file.string("cluster-id")
    initialHosts = try Self.parseHosts([try file.string("initial-hosts")])
    addedHosts = try Self.parseHosts([try file.value(of: "added-hosts") ?? ""])
    extraNames = try Self.parseNames(try file.value(of: "san") ?? "")
    isShared = file.flag("shared")
  }

  /// The contents of `setup.conf`.
  var text: String {
    """
    # The state of 'kvctl setup'.
    name = \(name)
    cluster-id = \(clusterID)
    initial-hosts = \(initialHosts.map(\.description).joined(separator: ","))
    added-hosts = \(addedHosts.map(\.description).joined(separator: ","))
    san = \(extraNames.joined(separator: ","))
    \(isShared ? "shared\n" : "")
    """
  }

  mutating func add(_ newHosts: [HostAddress]) throws(UsageError) {
    if let known = newHosts.first(where: { hosts.contains($0) }) {
      throw UsageError(
        "\(known) already has files in \(directory(of: known)); --renew replaces its certificate"
      )
    }
    addedHosts += newHosts
  }

  // MARK: Parsing

  /// Parses arguments that each contain one or more comma-separated hosts.
  static func parseHosts(_ arguments: [String]) throws(UsageError) -> [HostAddress] {
    var hosts: [HostAddress] = []
    for text in arguments.flatMap({ $0.split(separator: ",").map(String.init) }) {
      guard let host = HostAddress(text), host.port != 0, !host.isWildcard else {
        throw ArgumentValue(text, for: "HOST")
          .invalid(expected: "a host name, an IP address, or [IPV6], with an optional :PORT")
      }
      guard !hosts.contains(host) else { throw UsageError("host \(host) is given twice") }
      hosts.append(host)
    }
    return hosts
  }

  /// Parses the value of `--san`.
  static func parseNames(_ list: String) throws(UsageError) -> [String] {
    let names = list.split(separator: ",").map(String.init)
    if let invalid = names.first(where: { alternativeName(for: $0) == nil }) {
      throw ArgumentValue(invalid, for: "--san")
        .invalid(expected: "a host name, an IP address, or a wildcard such as *.example.com")
    }
    return names
  }

  /// Returns a name in OpenSSL's syntax, such as `IP:10.0.4.11`, or `nil` if it's invalid.
  private static func alternativeName(for name: String) -> String? {
    let isPattern = name.hasPrefix("*.")
    let host = isPattern ? String(name.dropFirst(2)) : name
    // TLS clients ignore a wildcard unless at least two labels follow it.
    guard !isPattern || host.contains(".") else { return nil }
    guard let address = HostAddress(host.contains(":") ? "[\(host)]" : host) else { return nil }
    guard address.isIPAddress, host != "localhost" else { return "DNS:" + name.lowercased() }
    return isPattern ? nil : "IP:" + address.host
  }

  // MARK: Generated files

  /// Returns the directory of a host's files, relative to the setup directory.
  func directory(of host: HostAddress) -> String {
    guard !isShared else { return "hosts/all" }
    return "hosts/" + host.host + (host.port == HostAddress.defaultPort ? "" : "_\(host.port)")
  }

  /// Returns the subject alternative names of a host's certificate.
  func alternativeNames(of host: HostAddress) -> [String] {
    // A certificate that covered another member's address could pose as that member.
    let localNames = ["localhost", "127.0.0.1"].filter { !hosts.map(\.host).contains($0) }
    let names = (isShared ? hosts : [host]).map(\.host) + extraNames + localNames
    var seen: Set<String> = []
    return names.compactMap(Self.alternativeName).filter { seen.insert($0).inserted }
  }

  /// Returns the contents of a host's `roost.conf`.
  func configuration(of host: HostAddress) -> String {
    var lines = ["# A member of the cluster '\(name)'. See 'kvd --help' for all options."]
    if !isShared, let index = hosts.firstIndex(of: host) { lines.append("id = \(index + 1)") }
    lines.append("cluster-id = \(clusterID)")
    // An added host lists itself too, so that it can be an initial member of a restored cluster.
    let peers = hosts.enumerated().filter { initialHosts.contains($1) || $1 == host && !isShared }
    lines.append("peers = " + peers.map { "\($0 + 1)=\($1)" }.joined(separator: ","))
    // Without this line, kvd derives the address from its own entry in the peer list.
    var listen = Set((isShared ? hosts : [host]).map { $0.isLoopback ? "\($0)" : $0.wildcard })
    if listen.contains("[::]:\(host.port)") { listen.remove("0.0.0.0:\(host.port)") }
    if listen.count == 1 { lines += listen.map { "listen = \($0)" } }
    lines += [
      "data-dir = /var/lib/roost", "", "# These paths are relative to this file.",
      "tls-ca = ca.pem", "tls-certificate = node.pem", "tls-key = node.key", "",
    ]
    return lines.joined(separator: "\n")
  }
}

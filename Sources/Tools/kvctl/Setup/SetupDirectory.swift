import RoostCLI
import RoostClient
import RoostPlatform

/// The directory in which `kvctl setup` keeps the CA and the files of each host and client.
struct SetupDirectory {
  /// The path as the user wrote it, for messages.
  let label: String
  let authority: CertificateAuthority
  private let path: String
  /// The lifetime of new host and client certificates.
  private let days: Int

  init(_ label: String, days: Int) throws(SystemError) {
    self.label = label
    self.days = days
    path = try Process.absolutePath(label)
    authority = CertificateAuthority(in: path)
  }

  /// The TLS files of the admin's client profile.
  var adminTLS: ClientTLS {
    ClientTLS(
      authority: authority.certificatePath,
      certificate: path + "/clients/admin.pem",
      key: path + "/clients/admin.key"
    )
  }

  /// Returns the stored plan, or `nil` if no setup has completed in this directory.
  func readPlan() throws -> ClusterPlan? {
    guard WholeFile.exists(path + "/setup.conf") else { return nil }
    let bytes = try File.contents(of: path + "/setup.conf", limit: 1 << 20)
    return try ClusterPlan(String(decoding: bytes, as: UTF8.self), path: label + "/setup.conf")
  }

  /// Stores the plan.
  ///
  /// Call this after writing the other files, so that an interrupted run can be repeated.
  func write(_ plan: ClusterPlan) throws {
    try WholeFile.write(Array(plan.text.utf8), to: path + "/setup.conf")
  }

  /// Writes a new key and certificate for each host, and copies the CA certificate next to them.
  ///
  /// Unless `replacingConfig` is set, existing config files are kept, since they may be edited.
  func writeHosts(_ hosts: [HostAddress], of plan: ClusterPlan, replacingConfig: Bool) throws {
    for host in plan.isShared ? Array(hosts.prefix(1)) : hosts {
      let name = plan.directory(of: host)
      let folder = "\(path)/\(name)"
      let names = plan.alternativeNames(of: host)
      try authority.issueMember(folder + "/node", names: names, days: days)
      let bundle = try File.contents(of: authority.certificatePath, limit: 4 << 20)
      try WholeFile.write(bundle, to: folder + "/ca.pem")
      let writesConfig = replacingConfig || !WholeFile.exists(folder + "/roost.conf")
      if writesConfig {
        try WholeFile.write(Array(plan.configuration(of: host).utf8), to: folder + "/roost.conf")
      }
      report(name + "/{\(writesConfig ? "roost.conf," : "")ca.pem,node.pem,node.key}")
    }
  }

  /// Changes `bootstrap` to `join` in a host's config file, and returns whether the file changed.
  func disableBootstrap(of host: HostAddress, in plan: ClusterPlan) throws -> Bool {
    let name = plan.directory(of: host) + "/roost.conf"
    guard WholeFile.exists("\(path)/\(name)") else { return false }
    let bytes = try File.contents(of: "\(path)/\(name)", limit: 1 << 20)
    let lines = String(decoding: bytes, as: UTF8.self)
      .split(omittingEmptySubsequences: false, whereSeparator: \.isNewline)
    let updated = lines.map { line -> Substring in
      let option = line.drop(while: \.isWhitespace).prefix { $0.isLetter || $0 == "-" }
      return option == "bootstrap" ? "join" : line
    }
    guard updated != lines else { return false }
    try WholeFile.write(Array(updated.joined(separator: "\n").utf8), to: "\(path)/\(name)")
    report(name)
    return true
  }

  func writeClient(_ user: String) throws {
    try authority.issueClient("\(path)/clients/\(user)", user: user, days: days)
    report("clients/\(user).{pem,key}")
  }

  /// Returns the names of the users that have a client certificate.
  func clients() throws -> [String] {
    guard WholeFile.exists(path + "/clients") else { return [] }
    let names = try Directory(at: path + "/clients").names()
    return names.filter { $0.hasSuffix(".pem") }.map { String($0.dropLast(4)) }.sorted()
  }

  func report(_ files: String) { Output.line("Wrote \(label)/\(files)") }
}

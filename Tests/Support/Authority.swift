import RoostPlatform
import Foundation

/// Signs certificates for tests, by the program `openssl`, in a folder that goes with it.
package final class Authority: Sendable {
  /// Why tests of TLS are left out; nil: they can run.
  package static let absence: String? = {
    if case .failure(let error) = TLSLibrary.shared { return "\(error)" }
    return program == nil ? "the program openssl is missing: apt-get install openssl" : nil
  }()

  private static let program = ["/usr/bin/openssl", "/usr/local/bin/openssl"].first {
    FileManager.default.isExecutableFile(atPath: $0)
  }

  package struct Identity: Sendable {
    package let certificate: String
    package let key: String

    package init(certificate: String, key: String) {
      self.certificate = certificate
      self.key = key
    }
  }

  package struct Failure: Error {
    let said: String
  }

  package let folder: String
  /// Its own certificate.
  package var certificate: String { "\(folder)/ca.pem" }

  package init(named name: String = "test authority") throws {
    folder = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    try FileManager.default.createDirectory(atPath: folder, withIntermediateDirectories: true)
    try run(["req", "-x509"] + newKey("ca") + ["-subj", "/CN=\(name)", "-out", "ca.pem"])
  }

  deinit { try? FileManager.default.removeItem(atPath: folder) }

  private func newKey(_ name: String) -> [String] {
    ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "\(name).key"]
  }

  /// Signs a certificate; one of negative days has expired.
  package func identity(
    _ name: String,
    hosts: [String] = ["IP:127.0.0.1"],
    uses: String? = nil,
    days: Int = 30,
    file: String? = nil
  ) throws -> Identity {
    let file = file ?? name
    var extensions: [String] = []
    if !hosts.isEmpty {
      extensions += ["-addext", "subjectAltName=" + hosts.joined(separator: ",")]
    }
    if let uses { extensions += ["-addext", "extendedKeyUsage=" + uses] }
    let subject = ["-subj", "/CN=\(name)"]
    try run(["req", "-new"] + newKey(file) + subject + extensions + ["-out", "\(file).csr"])
    try run([
      "x509", "-req", "-in", "\(file).csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-days", "\(days)",
      "-copy_extensions", "copyall", "-out", "\(file).pem",
    ])
    return Identity(certificate: "\(folder)/\(file).pem", key: "\(folder)/\(file).key")
  }

  /// Runs `openssl` in the folder.
  package func run(_ words: [String]) throws {
    guard let program = Self.program else { throw Failure(said: "openssl is missing") }
    let done = try Program.run(program, words, folder: folder)
    guard done.code == 0 else { throw Failure(said: done.output + done.complaint) }
  }
}

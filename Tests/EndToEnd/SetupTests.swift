import Foundation
import TestSupport
import Testing

/// Tests `kvctl setup`, `kvctl auth on`, and `kvd --dev` as an operator would run them.
@Suite(.realTime, .hangTimeout, Security.skipInSecureMode)
struct SetupTests {
  /// A temporary working directory with its own saved clusters and loopback addresses.
  private final class Workspace {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    private let subnet = "127.\(Int.random(in: 1...254)).\(Int.random(in: 0...255))"
    private var processes: [TestProcess] = []

    init() throws {
      try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: true)
    }

    deinit {
      for process in processes {
        process.signal(SIGKILL)
        process.waitForExit()
      }
      try? FileManager.default.removeItem(atPath: directory)
    }

    func host(_ number: Int) -> String { "\(subnet).\(number)" }

    func run(_ line: String) throws -> ShellCommand {
      let environment = ["ROOST_HOME": directory + "/home"]
      return try ShellCommand("cd \(directory); \(line)", endpoints: [], environment: environment)
    }

    /// Runs a command and checks its exit code and that its output contains `text`.
    func expect(
      _ line: String,
      code: Int32 = 0,
      _ text: String = "",
      sourceLocation: SourceLocation = #_sourceLocation
    ) throws {
      let result = try run(line)
      let output = result.output + result.standardError
      try #require(
        result.code == code && (text.isEmpty || output.contains(text)),
        "\(line): exit code \(result.code): \(output)",
        sourceLocation: sourceLocation
      )
    }

    @discardableResult
    func startNode(_ options: String, variables: String = "") throws -> TestProcess {
      let kvd = Servers.binaryDirectory + "/kvd --no-busy-poll --segment-size 16MiB"
      let line = "cd \(directory); \(variables) exec \(kvd) \(options)"
      let process = try TestProcess("/bin/bash", ["-c", line])
      processes.append(process)
      return process
    }

    func waitFor(_ line: String) async throws {
      _ = try await eventually({ try run("unset KVCTL_TIMEOUT; " + line) }) { $0.code == 0 }
    }
  }

  @Test(.slow, .requires(.tls))
  func setupSecuresClusterAddsHostAndRenewsCertificates() async throws {
    let workspace = try Workspace()
    let hosts = (1...3).map { "\(workspace.host($0)):17101" }
    func start(_ node: Int) throws {
      let config = "roost-setup/hosts/\(workspace.host(node))_17101/roost.conf"
      try workspace.startNode("--config \(config) --data-dir d\(node) --election-timeout 1s")
    }
    try workspace.expect("kvctl setup \(hosts[0]) \(hosts[1])")
    for node in 1...2 { try start(node) }
    try await workspace.waitFor("kvctl put greeting hello")
    try workspace.expect("kvctl auth on && rm home/tokens/roost && kvctl auth status", "as admin")

    try workspace.expect("kvctl user set billing 'read greeting' && kvctl setup --client billing")
    let billing = """
      kvctl --tls-ca roost-setup/ca.pem --tls-certificate roost-setup/clients/billing.pem \
      --tls-key roost-setup/clients/billing.key
      """
    try workspace.expect("\(billing) put greeting bye", code: 11)

    try workspace.expect("kvctl setup --add \(hosts[2])")
    try start(3)
    try await workspace.waitFor("kvctl member add \(hosts[2]) || kvctl status | grep ^3.*follower")

    try workspace.expect("cp -r roost-setup old && kvctl setup --renew --days 30")
    try workspace.expect("diff -r -x 'node.*' -x clients old roost-setup")
    try workspace.expect("cmp -s {old,roost-setup}/clients/billing.key", code: 1)
    let node = "hosts/\(workspace.host(3))_17101/node.pem"
    try workspace.expect("cmp -s {old,roost-setup}/\(node)", code: 1)
    try workspace.expect("openssl verify -x509_strict -CAfile old/ca.pem roost-setup/\(node)")
    try workspace.expect("\(billing) get greeting", "hello")
  }

  @Test(.slow, .requires(.tls))
  func grownSingleHostClusterDoesNotSplitUnnoticed() async throws {
    let workspace = try Workspace()
    func start(_ node: Int, from setup: String = "roost-setup") throws -> TestProcess {
      let config = "\(setup)/hosts/\(workspace.host(node))/roost.conf"
      return try workspace.startNode(
        "--config \(config) --data-dir d\(node) --election-timeout 1s 2> log\(node)"
      )
    }
    func wipe(_ founder: TestProcess) throws {
      founder.signal(SIGKILL)
      founder.waitForExit()
      try workspace.expect("rm -r d1")
    }
    try workspace.expect("kvctl setup \(workspace.host(1)) && cp -r roost-setup old")
    let original = try start(1, from: "old")
    try await workspace.waitFor("kvctl put greeting hello")
    let hosts = [2, 3].map(workspace.host)
    try workspace.expect("kvctl setup --add \(hosts[0]) \(hosts[1])", "copy the new roost.conf")
    for node in 2...3 { _ = try start(node) }
    for host in hosts { try await workspace.waitFor("kvctl member add \(host)") }
    try await workspace.waitFor("grep 'will create a second cluster' log1")

    try wipe(original)
    let impostor = try start(1, from: "old")
    try await workspace.waitFor("kvctl status 2> error; test $? = 1 && grep 'Two separate' error")
    try await workspace.waitFor("kvctl doctor | grep 'Two separate'")

    try wipe(impostor)
    _ = try start(1)
    try await workspace.waitFor("kvctl status | grep '^1.*lost its data'")
    try await workspace.waitFor("kvctl member replace 1 --yes")
    try await workspace.waitFor("kvctl get greeting --endpoints unix:d1/admin.socket | grep hello")
  }

  @Test(.requires(.tls))
  func addingHostDisablesBootstrapOnlyForSoleInitialHost() throws {
    let workspace = try Workspace()
    let config = "roost-setup/hosts/all/roost.conf"
    try workspace.expect("kvctl setup --shared kv-0 && echo '# edited' >> \(config)")
    try workspace.expect("kvctl setup --add kv-1 && grep -x join \(config)")
    try workspace.expect("grep edited \(config) && ! grep bootstrap \(config)")
    try workspace.expect("rm \(config) && kvctl setup --renew && grep -x join \(config)")
    try workspace.expect("kvctl setup --dir two --name two a b && kvctl setup --dir two --add c")
    try workspace.expect("grep -x bootstrap two/hosts/a/roost.conf")
  }

  @Test(arguments: [
    ("kv-0,KV-0:7401,kv-1", "duplicate address"), ("kv-0,,kv-1", "empty entry"),
    ("kv-0,kv-1,", "empty entry"), ("kv-0,kv-1 --auto-replace", "must use TLS"),
  ])
  func checkConfigRejectsInvalidPeers(peers: String, message: String) throws {
    let check = "kvd --check-config --cluster c --data-dir d --id 1 --allow-remote"
    try Workspace().expect("\(check) --peers \(peers)", code: 78, message)
  }

  @Test func statusFailsForEndpointsOfDifferentClusters() async throws {
    let workspace = try Workspace()
    for name in ["a", "b"] {
      try workspace.startNode("--dev --cluster \(name) --data-dir d\(name) --listen unix:\(name)")
      try await workspace.waitFor("kvctl --endpoints unix:\(name) status")
    }
    try await workspace.waitFor(
      "kvctl --endpoints unix:a,unix:b status 2> error; test $? = 1 && grep 'different clu' error"
    )
  }

  @Test(.requires(.tls))
  func setupNeverReplacesAuthorityOrAnotherProfile() throws {
    let workspace = try Workspace()
    try workspace.expect("kvctl setup a b c && cp -r roost-setup old")
    try workspace.expect("find roost-setup -perm -g=r -o -perm -o=r | grep .", code: 1)
    try workspace.expect("kvctl setup a b d", code: 2, "already contains")
    try workspace.expect("kvctl setup --add c", code: 2, "already has files")
    try workspace.expect("kvctl setup --renew d", code: 2, "not found")
    try workspace.expect("kvctl setup --client ../ca", code: 2, "invalid value")
    try workspace.expect("kvctl setup --dir other x", code: 2, "already named")
    for hosts in ["a A:7401", "a:0", "0.0.0.0", "10.0.0.256", "a/b", "unix:s", "a --san '*.a'"] {
      try workspace.expect("kvctl setup --dir other --name other \(hosts)", code: 2)
    }
    try workspace.expect("diff -r old roost-setup && test ! -e other")
    // Half of a CA is neither completed nor replaced.
    try workspace.expect("mkdir own && cp old/ca.pem own")
    try workspace.expect("kvctl setup --dir own --name own a", code: 1, "ca.key not found")
    try workspace.expect("cp old/ca.key own && kvctl setup --dir own --name own a", "existing CA")
    try workspace.expect("cmp old/ca.key own/ca.key && cmp old/ca.pem own/hosts/a/ca.pem")
  }

  @Test(.requires(.tls))
  func sharedConfigServesEveryStatefulSetPod() throws {
    let workspace = try Workspace()
    try workspace.expect("kvctl setup --shared roost-{0,1,2}.roost.invalid")
    let check = "kvd --config roost-setup/hosts/all/roost.conf --check-config"
    for pod in 0...3 { try workspace.expect("KVD_HOST_NAME=roost-\(pod) \(check)", "is valid") }
  }

  @Test func developmentNodeKeepsDataAcrossRestart() async throws {
    let workspace = try Workspace()
    let kvctl = "kvctl --endpoints unix:socket"
    let node = try workspace.startNode("--dev --listen unix:socket")
    try await workspace.waitFor("\(kvctl) put greeting hello")
    node.signal(SIGTERM)
    #expect(node.waitForExit() == 0)
    try workspace.startNode("", variables: "KVD_DEV=true KVD_LISTEN=unix:socket")
    try await workspace.waitFor("\(kvctl) get greeting | grep -x hello")
  }

  @Test func authOnRefusesToLockCallerOut() async throws {
    let workspace = try Workspace()
    let address = "\(workspace.host(1)):17101"
    let kvctl = "kvctl --endpoints \(address)"
    try workspace.startNode("--dev --listen \(address)")
    try await workspace.waitFor("\(kvctl) user set billing read")
    try workspace.expect("\(kvctl) user token billing > billing")
    try workspace.expect("\(kvctl) auth on", code: 4, "nowhere to store")
    try workspace.expect("\(kvctl) auth on --token-file billing", code: 4, "isn't an admin's")
    try workspace.expect("\(kvctl) auth on --token-file billing/token", code: 1)
    try workspace.expect("\(kvctl) auth status", "disabled")

    try workspace.expect("export ROOST_TOKEN_FILE=admin; \(kvctl) auth on && \(kvctl) users")
    try workspace.expect("\(kvctl) auth on --token-file billing", code: 11)
    try workspace.expect("\(kvctl) auth on --token-file other", code: 11)
    try workspace.expect("test ! -e other -a ! -e other.new -a ! -e admin.new")
    try workspace.expect("\(kvctl) auth off --token-file admin")

    try workspace.expect("kvctl cluster add dev \(address) && \(kvctl) auth on && \(kvctl) users")
  }
}

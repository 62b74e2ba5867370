import RoostCLI
import RoostNode

extension ServerOptions {
  static let usage = """
    usage: kvd --dev [OPTIONS]
           kvd --config FILE [OPTIONS]
           kvd --cluster NAME --data-dir DIR --peers LIST [OPTIONS]
           kvd --cluster NAME --data-dir DIR --id N --join --listen ADDRESS
           kvd --force-new-cluster --data-dir DIR [OPTIONS]
    """

  /// The text to print if there are no options.
  static let introduction = """
    \(usage)

    To try Roost, run 'kvd --dev'. To generate the certificates and config files of
    a production cluster, run 'kvctl setup HOST...'. 'kvd --help' lists all options.
    """

  static var help: String {
    """
    \(usage)

    Runs one node of a Roost cluster and logs to standard error. SIGTERM and SIGINT
    shut it down gracefully. Durations and sizes need a unit, as in 300ms or 64MiB.
    A node without data waits for 'kvctl init' or 'kvctl member add'.

    Each option can also be set with an environment variable, such as KVD_DATA_DIR
    for --data-dir. Flags take true or false. The command line takes precedence over
    the environment, which takes precedence over the config file.

    \(Help.section("Cluster", options: cluster))

    \(Help.section("Network", options: network))

    \(Help.section("TLS (PEM files, reloaded every 10s and on SIGHUP)", options: tls))

    \(Help.section("Storage", options: storage))

    \(Help.section("Timeouts and limits", options: tuning))

    \(Help.section("Diagnostics", options: diagnostics))

    \(Help.section("Not allowed in a config file", options: notInConfigFile))

    Exit codes:
      0   clean shutdown
      64  usage error
      65  data is incomplete, corrupt, or belongs to another node
      69  address unavailable
      71  out of threads or file descriptors
      74  disk I/O error, or the data directory is locked or inaccessible
      78  invalid configuration
    """
  }
}

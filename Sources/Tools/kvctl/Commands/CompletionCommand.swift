import RoostBase
import RoostCLI
import RoostClient
import RoostWire

/// Implements `kvctl completion`, which prints shell scripts that call `kvctl complete`.
enum CompletionCommand {
  static let command = CLICommand(
    name: "completion",
    summary: "Print a shell completion script",
    argumentKinds: [.oneOf(["bash", "zsh", "fish"])],
    help: """
      usage: kvctl completion bash|zsh|fish

      Prints a script that completes commands, options, keys, locks, and clusters.

        bash:  echo 'eval "$(kvctl completion bash)"' >> ~/.bashrc
        zsh:   echo 'eval "$(kvctl completion zsh)"' >> ~/.zshrc
        fish:  kvctl completion fish > ~/.config/fish/completions/kvctl.fish
      """,
    usesCluster: false,
    run: { (arguments) async throws(UsageError) in
      let shell = try arguments.next("bash, zsh or fish")
      try arguments.finish()
      guard let script = scripts[shell] else {
        throw UsageError("unsupported shell '\(shell)'", hint: "kvctl completion bash")
      }
      Output.line(script)
      return ExitCode.success
    }
  )

  /// The hidden `kvctl complete -- WORDS` command, which prints one completion per line.
  static let completeCommand = CLICommand(
    name: "complete",
    summary: "",
    help: "usage: kvctl complete -- WORD ...\n\nPrints the completions of the last word.",
    usesCluster: false,
    ignoresUnknownOptions: true,
    run: { (arguments) async throws(UsageError) in
      let words = (arguments.takeCommand() ?? []).map { String(decoding: $0, as: UTF8.self) }
      for candidate in await Completion(words).candidates() { Output.line(candidate) }
      return ExitCode.success
    }
  )

  private static let scripts = [
    // Bash splits words at colons, which are valid in keys, so the script splits the line itself.
    "bash": #"""
    _kvctl() {
      local line=${COMP_LINE:0:COMP_POINT} IFS=$' \t' word words
      read -ra words <<<"$line"
      [[ $line == *[$' \t'] ]] && words+=("")
      word=${words[-1]}
      IFS=$'\n'
      COMPREPLY=($(kvctl complete -- "${words[@]:1}" 2>/dev/null))
      [[ $word == *:* && $COMP_WORDBREAKS == *:* ]] &&
        COMPREPLY=("${COMPREPLY[@]#"${word%"${word##*:}"}"}")
      [[ ${#COMPREPLY[@]} == 1 && ${COMPREPLY[0]} == */ ]] && compopt -o nospace
      return 0
    }
    complete -o default -F _kvctl kvctl
    """#,
    "zsh": #"""
    _kvctl() {
      local -a found
      found=("${(@f)$(kvctl complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)}")
      found=(${found:#})
      (( ${#found} )) || { _files; return }
      compadd -S '' -- ${(M)found:#*/}
      compadd -- ${found:#*/}
    }
    (( $+functions[compdef] )) || { autoload -Uz compinit && compinit }
    compdef _kvctl kvctl
    """#,
    "fish": #"""
    complete -c kvctl -f -a '(kvctl complete -- (commandline -opc)[2..-1] (commandline -ct))'
    complete -c kvctl -n '__fish_seen_subcommand_from put import diff' -F
    """#,
  ]
}

/// Computes completions for the last word of a command line.
struct Completion {
  private let precedingWords: [String]
  private let partialWord: String

  /// Creates a completer for the arguments after `kvctl`, the last of which is incomplete.
  init(_ words: [String]) {
    precedingWords = Array(words.dropLast())
    partialWord = words.last ?? ""
  }

  func candidates() async -> [String] {
    await allCandidates().filter { $0.hasPrefix(partialWord) }
  }

  private func allCandidates() async -> [String] {
    var arguments = Arguments(precedingWords, options: CLICommand.allOptions)
    if let option = arguments.incompleteOption { return await values(of: option) }
    let positionals = arguments.takeRemaining()
    guard let command = positionals.first.flatMap({ CLICommand.named($0) }) else {
      guard positionals.isEmpty else { return [] }
      return partialWord.hasPrefix("-") ? Self.commonOptionNames : CLICommand.listed.map(\.name)
    }
    if partialWord.hasPrefix("-") { return command.optionTable.visibleNames }
    guard
      let kind = command.argumentKinds.isEmpty
        ? nil : command.argumentKinds[min(positionals.count, command.argumentKinds.count) - 1]
    else { return [] }
    return command.name == "help" ? CLICommand.listed.map(\.name) : await completions(kind)
  }

  private static let commonOptionNames = (Target.options + [.help, .version]).visibleNames

  private func values(of option: Option) async -> [String] {
    switch option.name {
    case "cluster": await completions(.cluster)
    case "lock": await completions(.lock)
    case "lease": await completions(.lease)
    default: option.choices ?? []
    }
  }

  private func completions(_ kind: CLICommand.ArgumentKind) async -> [String] {
    switch kind {
    case .oneOf(let choices): return choices
    case .cluster: return ((try? ClusterList.read())?.items ?? []).map(\.name)
    case .file, .command, .other: return []
    case .key, .lock, .lease, .member: break
    }
    var arguments = Arguments(precedingWords, options: CLICommand.allOptions)
    guard let target = try? Target(&arguments),
      let cluster = try? ClusterClient(target.with { $0.timeout = .seconds(1) }.configuration)
    else { return [] }
    switch kind {
    case .key:
      let prefix = partialWord.lastIndex(of: "/").map { partialWord[...$0] } ?? ""
      let listing = try? await PrefixListing(below: Array(prefix.utf8), in: cluster)
      return (listing?.items ?? []).map { item in
        switch item {
        case .key(let entry): Escaping.field(entry.key.bytes)
        case .directory(let prefix, _): Escaping.field(prefix)
        }
      }
    case .lock: return ((try? await cluster.admin.locks()) ?? []).map { "\($0.name)" }
    case .lease:
      let inspection = try? await cluster.inspect(.leases(after: 0, limit: 250))
      return if case .leases(let leases)? = inspection { leases.map { "\($0.id)" } } else { [] }
    default: return (await cluster.status().status?.members ?? []).map { "\($0.id)" }
    }
  }
}

import RoostBase
import RoostCLI
import RoostClient
import RoostWire

/// Implements `kvctl completion`, which prints shell scripts that call `kvctl complete`.
enum CompletionCommands {
  static let all = [
    CLICommand(
      "completion bash|zsh|fish",
      summary: "Print a shell completion script",
      help: """
        Prints a script that completes commands, options, keys, locks, and clusters.

          bash:  echo 'eval "$(kvctl completion bash)"' >> ~/.bashrc
          zsh:   echo 'eval "$(kvctl completion zsh)"' >> ~/.zshrc
          fish:  kvctl completion fish > ~/.config/fish/completions/kvctl.fish
        """,
      .local { arguments in
        let script = scripts[try arguments.next("SHELL")] ?? ""
        return Report(.members(("script", .string(script))), script)
      }
    ),
    CLICommand(
      "complete [WORD...]",
      help: "Prints the completions of the last word.",
      .local { arguments in
        var rows = Rows("completions", ["COMPLETION"])
        for word in await Completion(arguments.takeRemaining()).candidates() {
          rows.add([.text(word)], .string(word))
        }
        return Report(rows)
      }
    ),
  ]

  private static let scripts = [
    // Bash splits words at colons, which are valid in keys, so the script splits the line itself.
    // Unlike zsh and fish, it also inserts completions unquoted. This must work in bash 3.2.
    "bash": #"""
    _kvctl() {
      local line=${COMP_LINE:0:COMP_POINT} IFS=$' \t' word words head= item
      read -a words <<<"$line"
      [[ $line == *[$' \t'] && $line != *\\? ]] && words+=("")
      word=${words[${#words[@]}-1]}
      [[ $COMP_WORDBREAKS == *:* ]] && head=${word%"${word##*:}"}
      COMPREPLY=()
      while IFS= read -r item; do
        [[ $item ]] || continue
        item=${item#"$head"}
        [[ $item ]] && printf -v item %q "$item"
        COMPREPLY+=("$item")
      done <<<"$(kvctl complete -- "${words[@]:1}" 2>/dev/null)"
      [[ ${#COMPREPLY[@]} == 1 && ${COMPREPLY[0]} == */ ]] && compopt -o nospace 2>/dev/null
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
    complete -c kvctl -n '__fish_seen_subcommand_from put import diff backup debug' -F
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
    var arguments = Arguments(precedingWords, options: CLICommand.globalOptions)
    let command = CLICommand.resolve(arguments.takeRemaining())
    let options = command?.optionTable ?? CLICommand.globalOptions
    arguments = Arguments(precedingWords, options: options)
    if let option = arguments.incompleteOption {
      if let choices = option.choices { return choices }
      return await values(of: option.name.uppercased())
    }
    if partialWord.hasPrefix("-") { return options.visibleNames }
    let words = arguments.takeRemaining()
    guard let command else { return words.isEmpty ? CLICommand.listed.map(\.name) : [] }
    let index = words.count - command.words.count
    guard command.verbs.isEmpty else { return index == 0 ? command.verbs.map { $0.words[1] } : [] }
    if command.name == "help", index == 0 { return CLICommand.listed.map(\.name) }
    let parameters = command.parameters
    let repeated = parameters.last.flatMap { $0.repeats ? $0 : nil }
    guard let parameter = parameters.dropFirst(max(0, index)).first ?? repeated else { return [] }
    if let choices = parameter.choices { return choices }
    return await values(of: parameter.name)
  }

  /// Returns the existing values of a placeholder, such as the names of locks for `LOCK`.
  private func values(of placeholder: String) async -> [String] {
    if placeholder == "CLUSTER" { return ((try? ClusterList.read())?.items ?? []).map(\.name) }
    var arguments = Arguments(precedingWords, options: CLICommand.globalOptions)
    guard let target = (try? Target(&arguments))?.with({ $0.timeout = .seconds(1) }),
      let cluster = try? ClusterClient(target.configuration)
    else { return [] }
    var names: [[UInt8]] = []
    switch placeholder {
    case "KEY", "PREFIX":
      let prefix = Array((partialWord.lastIndex(of: "/").map { partialWord[...$0] } ?? "").utf8)
      _ = try? await PrefixListing.scan(below: prefix, depth: 1, in: cluster, PageQuery()) {
        names.append($0.name)
      }
    case "USER": _ = try? await UserCommands.forEachUser(in: target) { names.append($0.name) }
    case "LOCK": names = ((try? await cluster.admin.locks()) ?? []).map(\.name.bytes)
    case "LEASE":
      let inspection = try? await cluster.inspect(.leases(after: 0, limit: 250))
      return if case .leases(let leases)? = inspection { leases.map { "\($0.id)" } } else { [] }
    case "MEMBER": return (await cluster.status().status?.members ?? []).map { "\($0.id)" }
    default: break
    }
    // An escaped name would refer to another key.
    return names.filter { Escaping.field($0).utf8.elementsEqual($0) }.map { Escaping.field($0) }
  }
}

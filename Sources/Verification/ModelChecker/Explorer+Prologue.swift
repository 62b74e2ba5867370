// Runs a model's setup steps to build the initial state.

extension Explorer {
  mutating func runPrologue(_ steps: [ExplorationModel.PrologueStep]) {
    var isolated: Set<Int> = []
    var delayed: Set<Int> = []
    for step in steps {
      switch step {
      case .elect(let id): perform(.timeout, at: id)
      case .heartbeat(let id): perform(.heartbeat, at: id)
      case .propose(let id): perform(.propose, at: id)
      case .loseJournal(let id): perform(.loseJournal, at: id)
      case .change(let id, let index): perform(.change(index), at: id)
      case .isolate(let ids): isolated = Set(ids.map { Int($0) - 1 })
      case .delay(let ids): delayed = Set(ids.map { Int($0) - 1 })
      }
      runUntilIdle(isolated, delayed)
    }
    current.history = intern(histories[Int(current.history)].withBudgetsReset)
    for slot in current.nodes.indices {
      var node = cache.nodes[Int(current.nodes[slot])]
      node.heartbeatCount = 0
      current.nodes[slot] = cache.intern(node)
    }
  }

  private mutating func perform(_ move: ExploredMove, at id: UInt64) {
    let slot = Int(id) - 1
    let transition = cache.outcome(of: move, at: current.nodes[slot])
    advance(ExploredEvent(slot: slot, transition: transition, action: ExploredAction(.move(0))))
  }

  /// Completes writes and delivers messages until only delayed messages remain.
  private mutating func runUntilIdle(_ isolated: Set<Int>, _ delayed: Set<Int>) {
    dropPackets(isolated, except: delayed)
    while violation == nil {
      if let slot = current.nodes.firstIndex(where: { !cache.nodes[Int($0)].writes.isEmpty }) {
        perform(.sync, at: UInt64(slot) + 1)
      } else if let index = current.packets.firstIndex(where: { !involves($0, delayed) }) {
        advance(delivery(of: index))
      } else {
        return
      }
      dropPackets(isolated, except: delayed)
    }
  }

  private mutating func dropPackets(_ isolated: Set<Int>, except delayed: Set<Int>) {
    current.packets = current.packets.filter { !involves($0, isolated) || involves($0, delayed) }
  }

  private func involves(_ packet: UInt32, _ slots: Set<Int>) -> Bool {
    let packetSummary = cache.packetSummaries[Int(packet)]
    return slots.contains(packetSummary.sender) || slots.contains(packetSummary.recipient)
  }

  private mutating func advance(_ event: ExploredEvent) {
    var failure: String?
    if apply(event, &failure) {
      if let failure, violation == nil {
        violation = Violation(message: failure, trace: ["prologue"])
      }
      current.copy(next)
    } else if let packetIndex = event.packetIndex {
      current.packets.remove(at: packetIndex)
    }
  }
}

extension ExploredHistory {
  /// A copy that keeps the commit and election history but resets all event budgets.
  fileprivate var withBudgetsReset: ExploredHistory {
    Self(committed: committed, commitTerms: commitTerms, termsWithLeader: termsWithLeader)
  }
}

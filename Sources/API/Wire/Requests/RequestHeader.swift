import RoostBase

/// What the first bytes of an encoded ``Request`` reveal about its command.
///
/// Any bytes have a header, because only the state machine rejects a malformed request.
package struct RequestHeader: Sendable {
  /// The offset of the command, or `nil` if the request is truncated.
  package let commandOffset: Int?
  /// The command's kind, or `nil` if it is missing or unknown.
  package private(set) var kind: CommandKind?
  package private(set) var traits = CommandTraits(cost: .high)
  /// Whether the request renews a session or a few leases.
  package private(set) var isSmallRenewal = false
  /// Whether the request's reply or cost may be much larger than the request.
  package private(set) var mayBeExpensive = false
  /// An upper bound on the work to apply the request, beyond copying its bytes.
  package private(set) var worstCaseWork = 0

  package init(_ request: borrowing Span<UInt8>) {
    commandOffset = RequestLayout.commandOffset(in: request)
    guard let offset = commandOffset else { return }
    kind = CommandKind(rawValue: request[offset])
    if let kind { traits = kind.traits }
    isSmallRenewal = traits.isRenewal && request.count <= 16 << 10
    let hasBody = request.count > offset + 1
    switch traits.cost {
    // A renewal can name thousands of leases.
    case .low: worstCaseWork = traits.isRenewal ? 256 * request.count : 0
    case .singleKey:
      let command = request.extracting(droppingFirst: offset)
      mayBeExpensive = KeyCommandLayout.flags(of: command) & WriteOptions.wantsPreviousFlag != 0
      let copiesValue = mayBeExpensive || kind == .update && KeyCommandLayout.isAppend(command)
      worstCaseWork = copiesValue ? 1 << 21 : 0
    case .lock: worstCaseWork = 1 << 17
    case .machine:
      mayBeExpensive = hasBody
      worstCaseWork = 1 << 17
    case .high:
      mayBeExpensive = hasBody
      worstCaseWork = hasBody ? 1 << 21 : 0
    case .transaction:
      mayBeExpensive = hasBody
      worstCaseWork = max(1 << 21, min(64 * request.count, 1 << 25))
    }
  }

  /// The category under which the request's latency is measured.
  package var operationKind: OperationKind { traits.cost == .lock ? .lock : .write }

  /// Returns whether the request that has this header may add data that outlives its session.
  ///
  /// A leader that is short of memory or disk space rejects these requests before proposing them.
  /// Clients need the others to free space and to keep their locks and leases.
  package func mayGrowStore(_ request: borrowing Span<UInt8>) -> Bool {
    guard traits.growth == .dependsOnOperation, let commandOffset else {
      return traits.growth == .always
    }
    let command = try? Command(decodingAll: request.extracting(droppingFirst: commandOffset))
    guard case .operation(let operation)? = command else { return true }
    return operation.mayGrowStore
  }
}

import RoostBase

/// The `math` and `bit` libraries.
extension LuaInterpreter {
  mutating func callMath(_ call: LibraryCall) throws(ExecutionError) -> Double {
    if call.function == .random { return try random(call) }
    var result = try number(call, 0)
    switch call.function {
    case .floor: return result.rounded(.down)
    case .ceil: return result.rounded(.up)
    case .abs: return abs(result)
    case .sqrt: return result.squareRoot()
    case .pow: return try power(result, try number(call, 1))
    case .fmod:
      // The time is proportional to the difference between the exponents, which can be 2,000.
      try charge(keys: 16)
      return result.truncatingRemainder(dividingBy: try number(call, 1))
    case .exp, .logarithm:
      try charge(bytes: Exponentiation.cost)
      return call.function == .exp ? Exponentiation.exp(result) : Exponentiation.log(result)
    default:
      for index in call.arguments.indices.dropFirst() {
        let next = try number(call, index)
        if call.function == .min ? next < result : next > result { result = next }
      }
      return result
    }
  }

  mutating func power(_ base: Double, _ exponent: Double) throws(ExecutionError) -> Double {
    // Multiplication is exact for the common powers, such as `2 ^ 32` and `10 ^ 6`.
    if let count = Int(exactly: exponent), (0...64).contains(count), base == base.rounded() {
      try charge(bytes: 2 * count)
      let product = (0..<count).reduce(1.0) { product, _ in product * base }
      if abs(product) < 0x1p53 || base == 2 { return product }
    }
    try charge(bytes: Exponentiation.cost)
    return Exponentiation.power(base, exponent)
  }

  private mutating func random(_ call: LibraryCall) throws(ExecutionError) -> Double {
    var source: SplitMix64
    do throws(CommandInterruption) {
      if let generator = state.generator {
        source = generator
      } else {
        source = SplitMix64(seed: try scope.nextRandomNumber())
      }
    } catch {
      throw .interrupted(error)
    }
    defer { state.generator = source }
    if call.arguments.isEmpty { return Double(source.next() >> 11) * 0x1p-53 }
    guard call.arguments.count <= 2 else { throw call.error("wrong number of arguments") }
    let last = call.arguments.count - 1
    let lower = last == 0 ? 1 : try integer(call, 0)
    let upper = try integer(call, last)
    guard lower <= upper else { throw call.badArgument(last, "interval is empty") }
    return Double(lower + Int(source.below(UInt64(upper - lower + 1))))
  }

  mutating func callBit(_ call: LibraryCall) throws(ExecutionError) -> Int32 {
    var result = try bits(call, 0)
    switch call.function {
    case .toBit: return result
    case .bitNot: return ~result
    case .leftShift: return result &<< (try bits(call, 1))
    case .arithmeticShift: return result &>> (try bits(call, 1))
    case .rightShift:
      let count = try bits(call, 1) & 31
      return Int32(bitPattern: UInt32(bitPattern: result) >> count)
    default:
      for index in call.arguments.indices.dropFirst() {
        let next = try bits(call, index)
        switch call.function {
        case .bitAnd: result &= next
        case .bitOr: result |= next
        default: result ^= next
        }
      }
      return result
    }
  }

  /// Returns the low 32 bits of the integer that is nearest to an argument.
  private mutating func bits(_ call: LibraryCall, _ index: Int) throws(ExecutionError) -> Int32 {
    let number = try number(call, index).rounded(.toNearestOrEven)
    return Int32(truncatingIfNeeded: Int64(exactly: number) ?? 0)
  }
}

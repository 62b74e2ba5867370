/// An incremental implementation of the SHA-256 hash function (FIPS 180-4).
package struct SHA256: Sendable {
  private static let roundConstants: [UInt32] = [
    0x428a_2f98, 0x7137_4491, 0xb5c0_fbcf, 0xe9b5_dba5, 0x3956_c25b, 0x59f1_11f1, 0x923f_82a4,
    0xab1c_5ed5, 0xd807_aa98, 0x1283_5b01, 0x2431_85be, 0x550c_7dc3, 0x72be_5d74, 0x80de_b1fe,
    0x9bdc_06a7, 0xc19b_f174, 0xe49b_69c1, 0xefbe_4786, 0x0fc1_9dc6, 0x240c_a1cc, 0x2de9_2c6f,
    0x4a74_84aa, 0x5cb0_a9dc, 0x76f9_88da, 0x983e_5152, 0xa831_c66d, 0xb003_27c8, 0xbf59_7fc7,
    0xc6e0_0bf3, 0xd5a7_9147, 0x06ca_6351, 0x1429_2967, 0x27b7_0a85, 0x2e1b_2138, 0x4d2c_6dfc,
    0x5338_0d13, 0x650a_7354, 0x766a_0abb, 0x81c2_c92e, 0x9272_2c85, 0xa2bf_e8a1, 0xa81a_664b,
    0xc24b_8b70, 0xc76c_51a3, 0xd192_e819, 0xd699_0624, 0xf40e_3585, 0x106a_a070, 0x19a4_c116,
    0x1e37_6c08, 0x2748_774c, 0x34b0_bcb5, 0x391c_0cb3, 0x4ed8_aa4a, 0x5b9c_ca4f, 0x682e_6ff3,
    0x748f_82ee, 0x78a5_636f, 0x84c8_7814, 0x8cc7_0208, 0x90be_fffa, 0xa450_6ceb, 0xbef9_a3f7,
    0xc671_78f2,
  ]

  private(set) var state: InlineArray<8, UInt32> = [
    0x6a09_e667, 0xbb67_ae85, 0x3c6e_f372, 0xa54f_f53a, 0x510e_527f, 0x9b05_688c, 0x1f83_d9ab,
    0x5be0_cd19,
  ]
  /// Buffered input that doesn't yet fill a 64-byte block.
  private var partialBlock: [UInt8] = []
  private var byteCount: UInt64 = 0

  package init() {}

  /// Returns the digest of `message`.
  package static func hash(_ message: ArraySlice<UInt8>) -> [UInt8] {
    var hasher = SHA256()
    hasher.update(with: Array(message).span)
    return hasher.value
  }

  package mutating func update(with bytes: borrowing Span<UInt8>) {
    byteCount += UInt64(bytes.count)
    var offset = 0
    if !partialBlock.isEmpty {
      offset = min(64 - partialBlock.count, bytes.count)
      partialBlock.append(contentsOf: bytes.extracting(first: offset))
      guard partialBlock.count == 64 else { return }
      let block = partialBlock
      compress(block.span, at: 0)
      partialBlock.removeAll(keepingCapacity: true)
    }
    while bytes.count - offset >= 64 {
      compress(bytes, at: offset)
      offset += 64
    }
    partialBlock.append(contentsOf: bytes.extracting(droppingFirst: offset))
  }

  /// The digest of all bytes processed so far.
  package var value: [UInt8] {
    var hasher = self
    let zeros = 63 - (partialBlock.count + 8) % 64
    var padding = [0x80] + [UInt8](repeating: 0, count: zeros)
    padding.append(littleEndian: (byteCount * 8).byteSwapped)
    hasher.update(with: padding.span)
    var value: [UInt8] = []
    for index in 0..<8 { value.append(littleEndian: hasher.state[index].byteSwapped) }
    return value
  }

  private mutating func compress(_ bytes: borrowing Span<UInt8>, at start: Int) {
    var words = InlineArray<64, UInt32>(repeating: 0)
    for index in 0..<16 {
      let offset = start + 4 * index
      words[index] =
        UInt32(bytes[offset]) << 24 | UInt32(bytes[offset + 1]) << 16
        | UInt32(bytes[offset + 2]) << 8 | UInt32(bytes[offset + 3])
    }
    Self.compress(&words, into: &state)
  }

  /// Mixes the block in the first 16 words into `state`, using the others as scratch space.
  static func compress(
    _ words: inout InlineArray<64, UInt32>,
    into state: inout InlineArray<8, UInt32>
  ) {
    for index in 16..<64 {
      let w15 = words[index - 15]
      let w2 = words[index - 2]
      let sigma0 = rotate(w15, 7) ^ rotate(w15, 18) ^ w15 >> 3
      let sigma1 = rotate(w2, 17) ^ rotate(w2, 19) ^ w2 >> 10
      words[index] = words[index - 16] &+ sigma0 &+ words[index - 7] &+ sigma1
    }
    var a = state[0]
    var b = state[1]
    var c = state[2]
    var d = state[3]
    var e = state[4]
    var f = state[5]
    var g = state[6]
    var h = state[7]
    let constants = roundConstants
    for index in 0..<64 {
      let temp1 =
        h &+ (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) &+ (e & f ^ ~e & g)
        &+ constants[index] &+ words[index]
      let temp2 =
        (rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) &+ (a & b ^ a & c ^ b & c)
      h = g
      g = f
      f = e
      e = d &+ temp1
      d = c
      c = b
      b = a
      a = temp1 &+ temp2
    }
    let result: InlineArray<8, UInt32> = [a, b, c, d, e, f, g, h]
    for index in 0..<8 { state[index] &+= result[index] }
  }

  private static func rotate(_ word: UInt32, _ count: UInt32) -> UInt32 {
    word &>> count | word &<< (32 - count)
  }
}

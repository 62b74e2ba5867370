// Conformances for Foundation's value types, which are in their own module so that no other module
// links Foundation.

@_exported public import RoostValues

#if canImport(FoundationEssentials)
public import FoundationEssentials
#else
public import Foundation
#endif

extension Data: Storable {
  /// Appends the raw bytes.
  public func encode(into bytes: inout [UInt8]) { bytes += self }

  /// Creates data from raw bytes.
  public init(decoding bytes: [UInt8]) { self.init(bytes) }
}

extension Date: Storable {}
extension Decimal: Storable {}
extension URL: Storable {}
extension UUID: Storable {}

import RoostBase
import RoostWire

/// The fields of an etcd `KeyValue` message besides the key and the value.
protocol EtcdEntry {
  var created: Revision { get }
  var modified: Revision { get }
  var version: UInt64 { get }
  var lease: UInt64 { get }
}

extension EtcdEntry {
  /// Returns the size of the message, given the sizes of its key and value.
  func etcdByteCount(key: Int, value: Int) -> Int {
    ProtobufSize.ofBytes(key) + ProtobufSize.ofBytes(value)
      + ProtobufSize.ofVarint(created.rawValue) + ProtobufSize.ofVarint(modified.rawValue)
      + ProtobufSize.ofVarint(version) + ProtobufSize.ofVarint(lease)
  }

  /// Appends the message with its tag and length.
  fileprivate func encodeForEtcd(
    field: Int,
    key: borrowing Span<UInt8>,
    value: borrowing Span<UInt8>,
    into output: inout [UInt8]
  ) {
    output.append(message: field, byteCount: etcdByteCount(key: key.count, value: value.count))
    output.append(field: 1, key)
    output.append(field: 2, created.rawValue)
    output.append(field: 3, modified.rawValue)
    output.append(field: 4, version)
    output.append(field: 5, value)
    output.append(field: 6, lease)
  }
}

extension KeyValue: EtcdEntry {
  func etcdByteCount(withValue: Bool) -> Int {
    etcdByteCount(key: key.count, value: withValue ? value.count : 0)
  }

  func encodeForEtcd(field: Int, withValue: Bool = true, into output: inout [UInt8]) {
    let value = withValue ? value : []
    encodeForEtcd(field: field, key: key.span, value: value.span, into: &output)
  }
}

extension EncodedPage.Entry: EtcdEntry {
  /// Transcodes the entry directly from the reply that contains it.
  func encodeForEtcd(
    field: Int,
    from reply: borrowing Span<UInt8>,
    withValue: Bool,
    into output: inout [UInt8]
  ) {
    let value = reply.extracting(withValue ? value : 0..<0)
    encodeForEtcd(field: field, key: reply.extracting(key), value: value, into: &output)
  }
}

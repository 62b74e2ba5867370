import RoostPlatform
import RoostCSystem
import RoostLibc

/// Sends status notifications to systemd or a compatible service manager.
package enum ServiceManager {
  /// Sends a message such as `READY=1` to `NOTIFY_SOCKET`, if that variable is set.
  ///
  /// If `blocking` is `false`, the message may be dropped when the service manager is busy.
  package static func notify(_ text: String, blocking: Bool = true) {
    guard let name = Process.environment("NOTIFY_SOCKET") else { return }
    let path = Array(name.utf8)
    // A leading @ stands for the NUL byte of an abstract socket address.
    guard path.count < SocketAddress.pathCapacity,
      path.first == UInt8(ascii: "/") || path.first == UInt8(ascii: "@")
    else { return }
    let descriptor = roost_datagram_socket(AF_UNIX)
    guard descriptor >= 0 else { return }
    defer { close(descriptor) }
    var address = sockaddr_un()
    address.sun_family = sa_family_t(AF_UNIX)
    // SAFETY: The path is shorter than `sun_path`, which is zero-initialized.
    unsafe withUnsafeMutableBytes(of: &address.sun_path) { pathBuffer in
      for (index, byte) in path.enumerated() { unsafe pathBuffer[index] = byte }
      if path.first == UInt8(ascii: "@") { unsafe pathBuffer[0] = 0 }
    }
    let length = socklen_t(2 + path.count)
    let bytes = Array(text.utf8)
    // SAFETY: A `sockaddr_un` can be rebound to `sockaddr`, and `sendto` retains neither pointer.
    unsafe withUnsafePointer(to: &address) { pointer in
      unsafe pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
        unsafe bytes.withUnsafeBytes { buffer in
          _ = unsafe sendto(
            descriptor,
            buffer.baseAddress,
            buffer.count,
            Int32(MSG_NOSIGNAL) | (blocking ? 0 : Int32(MSG_DONTWAIT)),
            address,
            length
          )
        }
      }
    }
  }
}

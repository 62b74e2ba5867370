import RoostPlatform
import RoostCSystem
import RoostLibc

/// The program that started this one and wants to know how it is: systemd, or what speaks like it.
package enum ServiceManager {
  /// Sends lines such as `READY=1` to the socket that `NOTIFY_SOCKET` names; does nothing if there is none.
  ///
  /// What must not wait while the other program is busy may be lost.
  package static func notify(_ text: String, mayWait: Bool = true) {
    guard let name = Process.environment("NOTIFY_SOCKET") else { return }
    let path = Array(name.utf8)
    // An address without a file begins with a zero, which is written as an @.
    guard path.count < SocketAddress.pathSpace,
      path.first == UInt8(ascii: "/") || path.first == UInt8(ascii: "@")
    else { return }
    let descriptor = roost_datagram_socket(AF_UNIX)
    guard descriptor >= 0 else { return }
    defer { close(descriptor) }
    var address = sockaddr_un()
    address.sun_family = sa_family_t(AF_UNIX)
    // SAFETY: the path is shorter than the space for it, which is zero.
    unsafe withUnsafeMutableBytes(of: &address.sun_path) { space in
      for (place, byte) in path.enumerated() { unsafe space[place] = byte }
      if path.first == UInt8(ascii: "@") { unsafe space[0] = 0 }
    }
    let length = socklen_t(2 + path.count)
    let bytes = Array(text.utf8)
    // SAFETY: a sockaddr_un may be seen as a sockaddr; the call reads the bytes of both and keeps none.
    unsafe withUnsafePointer(to: &address) { pointer in
      unsafe pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) { address in
        unsafe bytes.withUnsafeBytes { buffer in
          _ = unsafe sendto(
            descriptor,
            buffer.baseAddress,
            buffer.count,
            Int32(MSG_NOSIGNAL) | (mayWait ? 0 : Int32(MSG_DONTWAIT)),
            address,
            length
          )
        }
      }
    }
  }
}

package import RoostWire

/// A message from one codec to another on the same node.
///
/// Messages let several connections share work through a *worker*, which is a codec that has no
/// client. The server schedules and meters a worker like a connection and retries its requests, so
/// the shared work doesn't depend on any one client staying connected or reading its replies. A
/// worker ends by setting ``CodecOutput/shouldClose``.
///
/// The server delivers a message as soon as the sender's call returns, and drops it if the
/// recipient doesn't exist.
package struct CodecMessage: Sendable {
  package enum Recipient: Sendable {
    /// The codec with the given ``CodecContext/address``.
    case connection(UInt64)
    /// The worker with the given name.
    case worker(UInt64)
    /// A worker to start under an unused name, whose requests use the given credential.
    case newWorker(UInt64, any ConnectionCodec, Credential)
  }

  package let recipient: Recipient
  package let payload: any Sendable

  package init(_ payload: any Sendable, to recipient: Recipient) {
    self.payload = payload
    self.recipient = recipient
  }
}

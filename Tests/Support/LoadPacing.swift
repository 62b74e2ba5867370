/// The pause between the requests of a background writer.
///
/// Without the pause, the writer would keep a core busy for as long as the test runs it.
package let loadPacing: Duration = scaled(.milliseconds(30), full: .zero)

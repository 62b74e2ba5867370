/// The pause between the requests of a background writer.
///
/// Without one, the writer would use a whole core for as long as its test waits for something else.
package let loadPacing: Duration = scaled(.milliseconds(30), full: .zero)

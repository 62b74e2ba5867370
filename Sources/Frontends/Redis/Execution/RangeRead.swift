import RoostBase
import RoostWire

/// The result of listing or counting the keys in a range, at one revision.
struct RangeRead: Sendable {
  let query: RedisQuery
  let revision: Revision
  /// The part of the query's range that was examined.
  let range: KeyRange
  /// The number of keys in `range`, including those that don't match.
  let count: UInt64
  /// An array of the matching names.
  let names: RedisReply
  /// The key at which to resume, or `nil` if the whole range was examined.
  let next: [UInt8]?

  /// Returns the comparisons that fail if the query might have another result by now.
  ///
  /// A range has the same keys if it has as many as before and none of them is new. Changes to
  /// their values matter only to a filter by type. If at most `maxNameCount` short names matched,
  /// they are checked instead of the count, so that the other keys may expire.
  ///
  /// `scans` records the comparisons of whole ranges, which aren't repeated. The oldest read must
  /// come first, because its check for new keys implies those of the later ones.
  func compares(maxNameCount: Int, skipping scans: inout Set<Compare.Subject>) -> [Compare] {
    func sameCount() -> [Compare] {
      scans.insert(.count(range, count)).inserted ? [Compare(.count(range, count))] : []
    }
    guard case .names(let listing) = query, count > 0 else { return sameCount() }
    let attribute = listing.type == nil ? Compare.Attribute.created : Compare.Attribute.modified
    let nothingNew = Compare(.allKeys(range, attribute(revision.rawValue)), .lessOrEqual)
    var compares = scans.insert(.allKeys(range, attribute(0))).inserted ? [nothingNew] : []
    guard case .aggregate(_, let matches, _) = names, matches.count < count,
      matches.count <= maxNameCount, names.byteCount <= 128 * maxNameCount
    else { return sameCount() + compares }
    let prefix = Array(range.start[..<listing.prefixByteCount])
    for case .bytes(let name) in matches {
      compares.append(Compare(.exists(key: prefix + name, true)))
    }
    return compares
  }

  /// The wildcard to reserve if the range keeps changing.
  var wildcard: RedisKey {
    guard case .names(let listing) = query else { return RedisKey(wildcardFor: range.start) }
    return RedisKey(wildcardFor: range.start[..<listing.prefixByteCount] + listing.pattern.prefix)
  }
}

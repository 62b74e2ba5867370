// Operations on keys and leases. An entry has the API's fields, with `key` and `value` as bytes.

import {APIError, authorization, events, get, ignoring, request, url} from './api.js'
import {fromJSON, toArray} from './bytes.js'
import {readablePrefixes, readsLocally} from './user.js'

export const MAX_VALUE_BYTES = 3 << 19

const decodeEntry = entry =>
  ({...entry, key: fromJSON(entry.key), value: entry.value == null ? null : fromJSON(entry.value)})

/** Returns a key's entry, or null if it doesn't exist. Returns `cached` if it is still current. */
export async function readKey(key, {at, cached, signal} = {}) {
  const path = url('entries', key, {revision: at, local: readsLocally()})
  const headers = cached ? {'If-None-Match': `"${cached.revision}"`} : {}
  try {
    return decodeEntry(await get(path, {headers, signal}))
  } catch (error) {
    return error.status === 304 ? cached : ignoring(404)(error)
  }
}

/** Writes a key, or throws status 412 unless it is still at `base`, where null means absent. */
export function writeKey(key, value, base, expiration) {
  const headers = base ? {'If-Match': `"${base.revision}"`} : {'If-None-Match': '*'}
  return request('PUT', url('keys', key, expiration), {headers, body: toArray(value)})
}

/** Deletes a key, or throws status 412 if it has changed since `entry` was read. */
export const deleteKey = entry =>
  request('DELETE', url('keys', entry.key), {headers: {'If-Match': `"${entry.revision}"`}})

/** Yields the folders (`{prefix, keyCount}`) and entries directly under a prefix, in key order. */
export async function* listFolder(prefix, signal) {
  const roots = readablePrefixes(prefix)
  if (roots[0] !== prefix) return yield* roots.map(root => ({prefix: root}))
  let after
  do {
    const page = await get(url('tree', null, {prefix, after, local: readsLocally()}), {signal})
    const folders = page.prefixes.map(folder => ({...folder, prefix: fromJSON(folder.prefix)}))
    yield* [...folders, ...page.keys.map(decodeEntry)]
      .sort((left, right) => (left.prefix ?? left.key) < (right.prefix ?? right.key) ? -1 : 1)
    after = page.next && fromJSON(page.next)
  } while (after)
}

/**
 * Yields the readable entries under a prefix that match a filter of /v1/search, without values.
 *
 * `onProgress` receives the number of keys that each request examined.
 */
export async function* scanKeys(prefix, filter, signal, onProgress) {
  for (const root of readablePrefixes(prefix)) {
    let from
    do {
      const parameters = {...filter, prefix: root, from, limit: 500, local: readsLocally()}
      const page = await get(url('search', null, parameters), {signal})
      onProgress?.(page.scannedCount)
      yield* page.keys.map(decodeEntry)
      from = page.next && fromJSON(page.next)
    } while (from)
  }
}

/** Yields the entries whose keys contain `text`. Those that start with it need no scan. */
export async function* searchKeys(text, signal, onProgress) {
  yield* scanKeys(text, {}, signal)
  for await (const entry of scanKeys('', {contains: text}, signal, onProgress)) {
    if (!entry.key.startsWith(text)) yield entry
  }
}

/** Returns a lease with up to `limit` of its keys, or null if it has expired. */
export const readLease = (id, {limit = 0, signal} = {}) =>
  get(url('leases', id, {limit, local: readsLocally()}), {signal}).catch(ignoring(404))

/**
 * Returns the last deletion of a key before a revision as `{revision, previous}`, or null if the
 * retained history has none. The default is to search up to the present.
 */
export async function findDeletion(key, before, signal) {
  const probe = url('search', null, {prefix: key, limit: 1, local: readsLocally()})
  const now = (await get(probe, {signal})).revision
  const last = before ? before - 1 : now
  for (let from = 1; from <= last;) {
    const path = url('watch', null, {key, previous: true, startRevision: from})
    const response = await fetch(path, {headers: authorization(), signal})
    const result = response.ok ? await replay(response, last) : JSON.parse(await response.text())
    if (!result?.error) return result
    if (!result.oldestRevision) throw new APIError(response.status, result)
    from = Math.max(result.oldestRevision, from + 1)
  }
  return null
}

/** Reads a watch through revision `last`, and returns its last deletion, null, or an error. */
async function replay(response, last) {
  let deletion = null
  for await (const {event, id, data} of events(response)) {
    const change = data && JSON.parse(data)
    if (event === 'end') return change
    if (change?.type === 'delete' && change.previous && change.revision <= last) {
      deletion = {revision: change.revision, previous: decodeEntry(change.previous)}
    }
    if (id && Number(id) >= last) return deletion
  }
  return {error: 'the node closed the connection'}
}

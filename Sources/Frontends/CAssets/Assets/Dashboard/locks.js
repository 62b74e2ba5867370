// The Locks view. Native, etcd, and Redis locks are separate namespaces, so each has its own table.

import {get, listAll, request, url} from './api.js'
import {display, fromJSON, fromText, toJSON, toPlainText} from './bytes.js'
import {button, cliHint, confirmAction, facts, h, searchField, toast} from './dom.js'
import {formatCount, formatDuration} from './format.js'
import {link} from './links.js'
import {readKey, readLease, scanKeys} from './store.js'
import {createTable} from './table.js'
import {canLock, canMonitor, canWrite, isAdmin, readsLocally} from './user.js'

const MAX_WAITERS_SHOWN = 3
/** The length up to which a Redis key's text is taken to identify its holder. */
const MAX_TOKEN_LENGTH = 4096

const holderChip = label => h('span.chip.holds', label)

function renderWaiters(labels, count) {
  if (!count) return h('span.none', 'none')
  const hidden = count - MAX_WAITERS_SHOWN
  return [labels.slice(0, MAX_WAITERS_SHOWN).map(label => h('span.chip', label)),
    hidden > 0 && h('span.none', `and ${formatCount(hidden)} more`)]
}

/** Returns a button that releases a lock after confirmation, if `release` finds the same holder. */
function releaseButton({name, holders, consequence, release}, onChange) {
  return button('Force release', () => confirmAction({
    title: 'Force-release this lock?',
    body: [h('p.name', display(name)), facts(['Held by', holders.join(', ')]), h('p', consequence)],
    label: 'Force release',
    async action() {
      const isReleased = await release()
      onChange()
      if (!isReleased) throw new Error('The lock’s holder has changed, so nothing was released.')
      toast('Lock released')
    },
  }), '.small.destructive')
}

/** Deletes a lock's key unless it was created again or has another `token`. Renewals are fine. */
async function deleteLockKey({key, createRevision, token}) {
  const body = JSON.stringify({
    if: [{check: 'createRevision', key: toJSON(key), number: createRevision},
      ...token ? [{check: 'value', key: toJSON(key), value: token}] : []],
    then: [{op: 'delete', key: toJSON(key)}],
  })
  return (await request('POST', url('txn'), {body})).succeeded
}

// Native locks

const requestLabel = ({label, session}) =>
  display(fromJSON(label)) || (session === '0' ? 'another user' : 'session ' + session)

const fencesOf = lock => lock.holders.map(holder => holder.fence)

async function* nativeLocks(signal, filter) {
  const parameters = {local: readsLocally()}, wanted = fromText(filter)
  const locks = canMonitor() ? listAll('locks', 'locks', parameters, signal)
    : wanted && canLock(wanted) ? [await get(url('locks', wanted, parameters), {signal})] : []
  for await (const lock of locks) {
    const name = fromJSON(lock.lock)
    yield {...lock, name, id: [name, ...fencesOf(lock)].join(' ')}
  }
}

async function releaseNativeLock(lock) {
  const current = fencesOf(await get(url('locks', lock.name)))
  if (!fencesOf(lock).some(fence => current.includes(fence))) return false
  return (await request('DELETE', url('holders', lock.name))).released
}

function renderNativeHolders({holders: [first], holderCount: held, lockDelaySeconds: delay}) {
  if (!first) return h('span.none', delay ? `lock delay for ${formatDuration(delay)}` : 'nobody')
  return [holderChip(requestLabel(first)), h('span.none',
    held > 1 ? `and ${formatCount(held - 1)} more` : 'for ' + formatDuration(first.ageSeconds))]
}

const nativeTable = onChange => ({
  columns: ['Lock', 'Held by', 'Waiting', ''],
  items: nativeLocks,
  text: lock => [display(lock.name), lock.holders.concat(lock.waiters).map(requestLabel)].join(),
  empty: canMonitor() ? 'No native locks.'
    : 'Listing native locks requires the “monitor” rule. Search for a lock’s full name.',
  cells: lock => [
    [h('span.name', display(lock.name)),
      lock.holderCount > 0 && h('small', 'fence ' + fencesOf(lock)[0])],
    renderNativeHolders(lock),
    renderWaiters(lock.waiters.map(requestLabel), lock.waiterCount),
    lock.holderCount > 0 && isAdmin() && releaseButton({
      name: lock.name, holders: lock.holders.map(requestLabel),
      consequence: 'Every holder loses the lock, and any others that share its fencing token. '
        + 'Fenced writes are rejected, but other work may continue until the holder notices.',
      release: () => releaseNativeLock(lock),
    }, onChange),
  ],
})

// etcd locks and elections. Each contender has the key NAME/LEASE, and the oldest holds the lock.

const leaseLabel = entry => 'lease ' + entry.lease

async function* etcdLocks(signal) {
  const locks = new Map()
  for await (const entry of scanKeys('', {leased: true}, signal)) {
    const suffix = '/' + BigInt.asIntN(64, BigInt(entry.lease)).toString(16)
    if (!entry.key.endsWith(suffix)) continue
    const name = entry.key.slice(0, -suffix.length)
    if (!locks.has(name)) locks.set(name, [])
    locks.get(name).push(entry)
  }
  for (const [name, contenders] of locks) {
    const [holder, ...waiters] = contenders.sort((left, right) =>
      left.createRevision - right.createRevision)
    yield {name, holder, waiters, id: holder.key + holder.createRevision}
  }
}

const etcdTable = onChange => ({
  columns: ['Lock', 'Held by', 'Waiting', ''],
  items: etcdLocks,
  text: ({name, holder}) => [display(name), leaseLabel(holder)].join(),
  empty: 'No etcd locks.',
  cells: ({name, holder, waiters}) => [
    [h('a.name', {href: link('keys', name + '/')}, display(name)),
      h('small', 'revision ' + holder.createRevision)],
    h('a.chip.holds', {href: link('leases', holder.lease)}, leaseLabel(holder)),
    renderWaiters(waiters.map(leaseLabel), waiters.length),
    canWrite(holder.key) && releaseButton({
      name, holders: [leaseLabel(holder)], release: () => deleteLockKey(holder),
      consequence: 'This deletes the holder’s key, and the next waiter gets the lock. The holder '
        + 'isn’t notified and may keep working.',
    }, onChange),
  ],
})

// Redis has no lock type, so any key with "lock" in its name or with a TTL could be a lock.

async function* redisLocks(signal) {
  for (const filter of [{contains: 'lock'}, {leased: true}]) {
    for await (const entry of scanKeys('redis/', filter, signal)) {
      const [, database, name] = entry.key.match(/^redis\/(\d+)\/(.*)/s) ?? []
      if (name == null || filter.leased && /lock/i.test(name)) continue
      yield {...entry, database, name, id: entry.key + entry.revision}
    }
  }
}

/** Returns a function that loads a Redis key's value and TTL once per revision. */
function redisDetails() {
  const cache = new Map()
  return async ({id, key, lease}, signal) => {
    if (cache.size > 1000) cache.clear()
    if (!cache.has(id)) {
      const text = toPlainText((await readKey(key, {signal}))?.value ?? '')
      const left = lease && (await readLease(lease, {signal}))?.remainingSeconds
      const holder = text == null ? 'binary value' : display(fromText(text.slice(0, 64)))
      const token = text?.length <= MAX_TOKEN_LENGTH && text
      const deadline = Date.now() + (left ?? 0) * 1000
      cache.set(id, {holder: holder || 'empty value', token, deadline})
    }
    return cache.get(id)
  }
}

const redisTable = onChange => ({
  columns: ['Key', 'Value', 'Expires', ''],
  items: redisLocks,
  details: redisDetails(),
  pageSize: 20,
  text: lock => display(lock.name),
  empty: 'No Redis locks.',
  cells: lock => [
    [h('a.name', {href: link('key', lock.key)}, display(lock.name)),
      h('small', 'database ' + lock.database)],
    holderChip(lock.holder),
    lock.lease ? 'in ' + formatDuration(Math.max(0, lock.deadline - Date.now()) / 1000) : 'never',
    canWrite(lock.key) && releaseButton({
      name: lock.name, holders: [lock.holder], release: () => deleteLockKey(lock),
      consequence: 'This deletes the Redis key, whether or not it is a lock. The holder isn’t '
        + 'notified and may keep working.',
    }, onChange),
  ],
})

export function locksView(signal) {
  const tables = []
  function section(protocol, title, description, makeOptions) {
    const options = {style: '.locks.' + protocol, ...makeOptions(() => table.reload())}
    const table = createTable(options, signal)
    tables.push(table)
    return [h('.section', h('h2', title), h('span', description)), table.element]
  }
  const search = searchField('Search locks', text => tables.forEach(table => table.reload(text)))
  return {elements: [
    h('.tools', h('h1', 'Locks'), search),
    h('p.sub', 'Each protocol has its own namespace: locks with the same name don’t exclude each '
      + 'other across protocols.'),
    section('native', 'Native', 'kvctl, Swift, and HTTP', nativeTable),
    section('etcd', 'etcd', 'Locks and elections', etcdTable),
    section('redis', 'Redis', 'Keys with a TTL or “lock” in their name', redisTable),
    cliHint('kvctl holder list'),
  ]}
}

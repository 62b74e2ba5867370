// The Leases and Sessions views.

import {listAll, poll, request, url} from './api.js'
import {display, fromJSON} from './bytes.js'
import {
  button, cliHint, confirmAction, errorNotice, facts, h, notice, renderIfChanged, searchField,
  setChildren, toast,
} from './dom.js'
import {formatCount, formatDuration, plural} from './format.js'
import {link} from './links.js'
import {readLease, scanKeys} from './store.js'
import {createTable, timeLeft} from './table.js'
import {canMonitor, canWrite, isAdmin, readsLocally} from './user.js'

const MAX_KEYS_SHOWN = 100

/** Yields the leases of the keys that the user can read, for users who can't list all leases. */
async function* leasesOfReadableKeys(signal) {
  const counts = new Map()
  for await (const {lease} of scanKeys('', {leased: true}, signal)) {
    counts.set(lease, (counts.get(lease) ?? 0) + 1)
  }
  for (const [lease, keyCount] of counts) yield {lease, keyCount}
}

async function loadTTL({lease}, signal) {
  const {ttlSeconds = null, remainingSeconds = 0} = await readLease(lease, {signal}) ?? {}
  return {ttlSeconds, remainingSeconds}
}

function listView(signal) {
  const source = canMonitor()
    ? {items: signal => listAll('leases', 'leases', {local: readsLocally()}, signal)}
    : {items: leasesOfReadableKeys, details: loadTTL, pageSize: 20}
  const table = createTable({
    ...source, style: '.leases', columns: ['Lease', 'Keys', 'TTL', 'Time left'],
    text: ({lease}) => `${lease} ${BigInt(lease).toString(16)}`,
    empty: 'No leases.',
    cells: lease => [h('a.name.link', {href: link('leases', lease.lease)}, lease.lease),
      formatCount(lease.keyCount), formatDuration(lease.ttlSeconds), timeLeft(lease)],
  }, signal)
  return [h('.tools', h('h1', 'Leases'), searchField('Search by ID', table.reload)),
    h('p.sub', 'When a lease expires, its keys are deleted. A key with a TTL has its own lease.'),
    table.element, cliHint('kvctl lease list')]
}

/** Returns a lease with the keys that the user can read, or null if it has expired. */
async function loadLease(id, signal) {
  const lease = await readLease(id, {limit: isAdmin() ? MAX_KEYS_SHOWN : 0, signal})
  if (!lease || isAdmin()) return lease && {...lease, keys: lease.keys.map(fromJSON)}
  const keys = []
  for await (const entry of scanKeys('', {leased: true}, signal)) {
    if (entry.lease === id) keys.push(entry.key)
  }
  const keyCount = Math.max(lease.keyCount, keys.length)
  return {...lease, keyCount, keys: keys.slice(0, MAX_KEYS_SHOWN)}
}

function confirmRevoke({lease, keyCount}) {
  confirmAction({
    title: 'Revoke this lease?',
    body: [h('p.name', lease), h('p', `This deletes ${plural(keyCount, 'key')}.`)],
    label: 'Revoke',
    async action() {
      await request('DELETE', url('leases', lease)).catch(error => {
        if (error.status !== 404) throw error
        throw new Error('This lease has expired, or it is the TTL of one key or of a session. '
          + 'Delete its keys instead.')
      })
      toast('Lease revoked')
      location.assign(link('leases'))
    },
  })
}

function detailView(id, signal) {
  const actions = h('div'), summary = h('div'), keys = h('.entries')
  poll(signal, async () => {
    const lease = await loadLease(id, signal)
    setChildren(summary, !lease ? notice('neutral', 'This lease has expired or was revoked.')
      : facts(['Keys', formatCount(lease.keyCount)], ['TTL', formatDuration(lease.ttlSeconds)],
        ['Time left', timeLeft(lease)], ['ID in etcdctl', BigInt(id).toString(16)]))
    const canRevoke = isAdmin() || lease?.keys.length > 0 && lease.keys.every(canWrite)
    renderIfChanged(actions, [lease?.keyCount, canRevoke], () =>
      lease && canRevoke && button('Revoke', () => confirmRevoke(lease), '.destructive'))
    renderIfChanged(keys, [lease?.keys, lease?.keyCount], () => lease && [
      lease.keys.map(key => h('a.entry', {href: link('key', key)}, h('span.mono', display(key)))),
      lease.keyCount > lease.keys.length
        && h('p.none', plural(lease.keyCount - lease.keys.length, 'key') + ' not shown'),
    ])
  }, error => setChildren(summary, errorNotice(error)))
  return [h('a.back', {href: link('leases')}, 'Leases'),
    h('.tools', h('h1', 'Lease ' + display(id)), actions), h('.card.lease', summary, keys)]
}

export const leasesView = (signal, {name}) =>
  ({elements: name ? detailView(name, signal) : listView(signal)})

export function sessionsView(signal) {
  const label = session => display(fromJSON(session.label)) || 'unlabeled'
  const table = createTable({
    style: '.sessions', columns: ['Session', 'Locks', 'Keys', 'Time left'],
    items: signal => listAll('sessions', 'sessions', {local: readsLocally()}, signal),
    text: session => `${label(session)} ${session.session}`,
    empty: 'No sessions.',
    cells: session => [[h('span.name', label(session)), h('small', session.session)],
      formatCount(session.lockCount), formatCount(session.keyCount), timeLeft(session)],
  }, signal)
  return {elements: [h('.tools', h('h1', 'Sessions'), searchField('Search sessions', table.reload)),
    h('p.sub', 'A session holds a client’s locks until the client stops renewing it.'),
    table.element, cliHint('kvctl session list')]}
}

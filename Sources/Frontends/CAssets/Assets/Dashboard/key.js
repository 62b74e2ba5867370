// The pane that shows one key.

import {poll, restartable} from './api.js'
import {display, escapeLines, hexDump, shellQuote, toArray, toPlainText} from './bytes.js'
import {
  button, cliHint, confirmAction, errorNotice, facts, h, notice, setChildren, toast,
} from './dom.js'
import {openEditor} from './editor.js'
import {formatCount, formatDuration, formatSize, indentJSON} from './format.js'
import {renderHistory} from './history.js'
import {link} from './links.js'
import {deleteKey, readKey, readLease} from './store.js'
import {canWrite} from './user.js'

const PREVIEW_CHARACTERS = 65536
const PREVIEW_BYTES = 4096

function renderValue({value}) {
  if (!value) return h('p.none', 'The value is empty.')
  const text = toPlainText(value)
  const isTruncated = text ? text.length > PREVIEW_CHARACTERS : value.length > PREVIEW_BYTES
  return [
    text ? h('pre', escapeLines(indentJSON(text).slice(0, PREVIEW_CHARACTERS)))
      : h('pre.hex', hexDump(value.slice(0, PREVIEW_BYTES))),
    isTruncated && h('p.none', 'Only the beginning is shown. Download the value to see all of it.'),
  ]
}

function download({key, value}) {
  const href = URL.createObjectURL(new Blob([toArray(value)], {type: 'application/octet-stream'}))
  h('a', {href, download: display(key.split('/').at(-1)) || 'value'}).click()
  setTimeout(() => URL.revokeObjectURL(href), 60000)
}

function confirmDelete(entry, onChange) {
  confirmAction({
    title: 'Delete this key?',
    body: [h('p.name', display(entry.key)), h('p', `Revision ${entry.revision}, `,
      `${formatSize(entry.size)}. You can restore it from its history until that is compacted.`)],
    label: 'Delete',
    async action() {
      try {
        toast(`Deleted at revision ${(await deleteKey(entry)).revision}`)
      } catch (error) {
        if (error.status !== 412) throw error
        throw new Error('The key has changed, so it wasn’t deleted. Cancel to see its new state.')
      } finally {
        onChange(entry.key)
      }
    },
  })
}

function renderEntry({key, parameters, onChange}, entry, expiry, signal) {
  const edit = canWrite(key) && (version => openEditor({
    key, entry, value: version?.value, hadLease: Boolean(version?.lease), onSave: onChange,
  }))
  const showsHistory = parameters.tab === 'history'
  const tab = (label, name, isCurrent) => h('a', label,
    {href: link('key', key, {q: parameters.q, tab: name}), 'aria-current': isCurrent && 'page'})
  const header = (...actions) => h('header', h('h2.name', display(key)), h('.inline', actions))
  if (!entry) {
    return [header(edit && button('Create', () => edit(), '.primary')),
      notice('neutral', 'This key doesn’t exist.'), renderHistory(key, null, edit, signal)]
  }
  return [
    header(button('Download', () => download(entry)), edit ? [
      button('Delete', () => confirmDelete(entry, onChange), '.destructive'),
      button('Edit', () => edit(), '.primary'),
    ] : h('span.tag', 'read-only')),
    facts(['Size', formatSize(entry.size)], ['Version', formatCount(entry.version)],
      ['Revision', entry.revision], ['Created at', 'rev. ' + entry.createRevision],
      ['Expires', expiry]),
    h('.tabs', tab('Value', '', !showsHistory), tab('History', 'history', showsHistory)),
    showsHistory ? renderHistory(key, entry, edit, signal)
      : [renderValue(entry), key.length <= 256 && cliHint('kvctl get ' + shellQuote(key))],
  ]
}

/** Renders a key and follows its changes. `onChange` is called after the user modifies it. */
export function renderKey(options, signal) {
  const problem = h('div'), content = h('.key'), expiry = h('span'), restart = restartable(signal)
  let shown
  function show(entry) {
    shown = entry
    setChildren(problem)
    setChildren(content, renderEntry(options, entry, expiry, restart()))
  }
  poll(signal, async () => {
    const entry = await readKey(options.key, {cached: shown, signal})
    const lease = entry?.lease && await readLease(entry.lease, {signal})
    setChildren(problem)
    setChildren(expiry, !entry?.lease ? 'never' : !lease ? 'now'
      : h('a.link', {href: link('leases', entry.lease)},
        'in ' + formatDuration(lease.remainingSeconds)))
    if (entry === shown) return
    // Keep the history in place while the user reads it, however often the key changes.
    if (!entry || !shown || options.parameters.tab !== 'history') return show(entry)
    setChildren(problem, notice('neutral', `This key is now at revision ${entry.revision}. `,
      button('Refresh', () => show(entry), '.small')))
  }, error => setChildren(problem, errorNotice(error)))
  return [problem, content]
}

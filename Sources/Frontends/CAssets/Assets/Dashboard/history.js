// The retained versions of a key, newest first.

import {renderDiff} from './diff.js'
import {button, errorNotice, h, setChildren} from './dom.js'
import {formatCount, formatSize} from './format.js'
import {findDeletion, readKey} from './store.js'

const PAGE_SIZE = 10

/**
 * Yields the changes to a key, starting at its current entry, which is null if it doesn't exist.
 *
 * A change is `{deletedAt}` or `{entry, previous}`. `previous` is null if the entry created the key
 * or if `isCompacted` is set.
 */
async function* changes(key, entry, signal) {
  for (let before; ;) {
    if (!entry) {
      const deletion = await findDeletion(key, before, signal)
      if (!deletion) return
      yield {deletedAt: deletion.revision}
      entry = deletion.previous
    }
    let previous = null
    try {
      const at = entry.revision - 1
      if (entry.version > 1 && at > 0) previous = await readKey(key, {at, signal})
    } catch (error) {
      if (error.status !== 410) throw error
      return yield {entry, previous, isCompacted: true}
    }
    yield {entry, previous}
    before = entry.revision
    entry = previous
  }
}

function renderChange({deletedAt, entry, previous, isCompacted}, current, onRestore) {
  if (deletedAt) {
    return h('li.deleted',
      h('header', h('b', 'Revision ' + deletedAt), h('span', 'deleted or expired')))
  }
  const summary = entry.version === 1 ? 'created' : 'version ' + formatCount(entry.version)
  const isCurrent = entry.revision === current?.revision
  return h('li',
    h('header', h('b', 'Revision ' + entry.revision),
      h('span', `${summary} · ${formatSize(entry.size)}`),
      isCurrent ? h('span.tag', 'current')
        : onRestore && button('Restore', () => onRestore(entry), '.small')),
    entry.size || previous ? renderDiff(previous?.value ?? '', entry.value) : h('p.none', 'Empty'),
    isCompacted && h('p.none', 'Earlier versions have been compacted.'))
}

/** Renders a key's history. If `onRestore` is set, each old version has a button that calls it. */
export function renderHistory(key, current, onRestore, signal) {
  const list = h('ol.history'), footer = h('div'), iterator = changes(key, current, signal)
  async function loadPage() {
    setChildren(footer, h('p.none', 'Loading history…'))
    try {
      for (let count = 0; count < PAGE_SIZE; count++) {
        const {done, value} = await iterator.next()
        if (done) return setChildren(footer, h('p.none', 'No earlier changes are retained.'))
        list.append(renderChange(value, current, onRestore))
        if (value.isCompacted) return setChildren(footer)
      }
      setChildren(footer, button('Show earlier changes', loadPage))
    } catch (error) {
      setChildren(footer, errorNotice(error))
    }
  }
  loadPage()
  return [list, footer]
}

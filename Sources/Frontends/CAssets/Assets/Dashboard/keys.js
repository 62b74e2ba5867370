// The Keys view: a folder listing or search results, next to the selected key.

import {restartable} from './api.js'
import {display, fromText, toPlainText, toText} from './bytes.js'
import {button, errorNotice, h, searchField, setChildren} from './dom.js'
import {openEditor} from './editor.js'
import {formatCount, formatSize, plural} from './format.js'
import {renderKey} from './key.js'
import {currentRoute, link} from './links.js'
import {listFolder, searchKeys} from './store.js'
import {canRead, canWrite, writablePrefixes} from './user.js'

const PAGE_SIZE = 100

const parentOf = key => key.slice(0, key.lastIndexOf('/') + 1)

function renderBreadcrumbs(prefix) {
  let path = ''
  return [h('a', {href: link('keys')}, canRead('') ? 'All keys' : 'Your keys'),
    prefix.match(/[^/]*\/|[^/]+/g)?.map(part =>
      h('a.mono', {href: link('keys', path += part)}, display(part)))]
}

function highlight(name, text) {
  const fold = string => string.replace(/[A-Z]/g, letter => letter.toLowerCase())
  const start = fold(name).indexOf(fold(text)), end = start + text.length
  if (start < 0) return name
  return [name.slice(0, start), h('mark', name.slice(start, end)), name.slice(end)]
}

function renderRow(item, prefix, query) {
  if (item.prefix) {
    return h('a.entry.folder', {href: link('keys', item.prefix)},
      h('span.mono', display(item.prefix.slice(prefix.length))),
      h('span', item.keyCount != null && plural(item.keyCount, 'key')))
  }
  const name = query ? highlight(display(item.key), display(query))
    : display(item.key.slice(prefix.length) || item.key)
  return h('a.entry', {href: link('key', item.key, {q: query}), title: display(item.key)},
    h('span.mono', name), h('span', item.lease && h('span.tag', 'TTL'),
      item.size != null && formatSize(item.size)))
}

/** Renders the contents of a folder, or the results of a search if `query` isn't empty. */
function renderList(prefix, query, onRow, signal) {
  const rows = h('.entries'), footer = h('footer')
  let scanned = 0
  const items = !query ? listFolder(prefix, signal) : searchKeys(query, signal, count => {
    scanned += count
    setChildren(footer, `Searching… ${formatCount(scanned)} keys checked`)
  })
  function summary() {
    const count = rows.childElementCount
    if (query) return `${plural(count, 'match', 'matches')} in ${plural(scanned, 'key')}`
    if (count) return null
    return canRead(prefix) ? 'No keys here yet.' : 'You don’t have permission to read keys here.'
  }
  async function loadPage() {
    setChildren(footer, query ? 'Searching…' : 'Loading…')
    try {
      for (let count = 0; count < PAGE_SIZE; count++) {
        const {done, value} = await items.next()
        if (done) return setChildren(footer, summary())
        onRow(rows.appendChild(renderRow(value, prefix, query)))
      }
      setChildren(footer, button('Show more', loadPage))
    } catch (error) {
      setChildren(footer, errorNotice(error))
    }
  }
  loadPage()
  return h('.scroller', rows, footer)
}

export function keysView(signal) {
  const list = h('section.list'), detail = h('section.detail')
  const box = h('.card.browse', list, detail)
  const [restartList, restartDetail] = [restartable(signal), restartable(signal)]
  const search = searchField('Search keys', text => {
    const address = link('keys', prefix, {q: fromText(text)})
    // Refining a search doesn't add to the browser's history.
    if (query) location.replace(address)
    else location.assign(address)
  })
  let prefix, query, selection

  const markRow = row =>
    row.setAttribute('aria-current', row.getAttribute('href') === selection ? 'true' : 'false')

  function reloadList() {
    const crumbs = h('.crumbs', query ? 'Search results' : renderBreadcrumbs(prefix))
    setChildren(list, h('header', crumbs, button('Refresh', reloadList, '.small')),
      renderList(prefix, query, markRow, restartList()))
  }

  function onChange(key) {
    const route = currentRoute()
    if (route.view !== 'key' || route.name !== key) history.pushState(null, '', link('key', key))
    prefix = null
    navigate(currentRoute())
  }

  function navigate({view, name, parameters}) {
    const key = view === 'key' && name, newQuery = parameters.q ?? ''
    // A key stays in its listing even if the prefix of a permission doesn't end with a slash.
    const isListed = key && prefix && key.startsWith(prefix) && parentOf(key) === parentOf(prefix)
    const newPrefix = !key ? name : isListed || newQuery ? prefix ?? '' : parentOf(key)
    selection = key && link('key', key, {q: newQuery})
    if (newPrefix !== prefix || newQuery !== query) {
      [prefix, query] = [newPrefix, newQuery]
      reloadList()
    }
    if (document.activeElement !== search) search.value = toText(query) ?? ''
    list.querySelectorAll('.entry').forEach(markRow)
    box.classList.toggle('has-key', Boolean(key))
    const detailSignal = restartDetail()
    setChildren(detail, !key ? h('.empty', 'Select a key to see its value and history.') : [
      h('a.back', {href: link('keys', prefix, {q: query})},
        query ? 'Search results' : display(prefix) || 'All keys'),
      renderKey({key, parameters, onChange}, detailSignal)])
    if (key && box.getBoundingClientRect().top < 0) scrollTo(0, 0)
  }

  const create = () => openEditor({
    prefix: toPlainText(canWrite(prefix) ? prefix : writablePrefixes()[0]) ?? '', onSave: onChange,
  })
  const tools = h('.tools', h('h1', 'Keys'), search,
    writablePrefixes().length > 0 && button('New key', create, '.primary'))
  return {elements: [tools, box], navigate}
}

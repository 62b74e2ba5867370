// A filterable table that refreshes itself.

import {poll, restartable} from './api.js'
import {button, errorNotice, h, renderIfChanged} from './dom.js'
import {formatDuration} from './format.js'

/**
 * Creates a table and returns `{element, reload}`, where `reload` optionally takes a new filter.
 *
 * - `items(signal, filter)` returns an async iterable, which is read only as far as necessary.
 * - `text(item)` returns the text that the filter searches.
 * - `details(item, signal)` optionally loads more fields for an item that is shown.
 * - `cells(item)` returns the content of each column. If a cell has a listener, `item.id` must
 *   change whenever the listener needs to.
 */
export function createTable(options, parentSignal) {
  const {style, columns, items, text, details, cells, empty, pageSize = 100} = options
  const head = h('.line.head', columns.map(name => h('span', name)))
  const body = h('div'), footer = h('footer', 'Loading…'), restart = restartable(parentSignal)
  let filter = '', limit = pageSize

  async function load(signal) {
    const shown = []
    let hasMore = false
    for await (const item of items(signal, filter)) {
      if (!text(item).toLowerCase().includes(filter.toLowerCase())) continue
      hasMore = shown.length === limit
      if (hasMore) break
      shown.push({...item, ...await details?.(item, signal)})
    }
    if (signal.aborted) return
    render(shown)
    const showMore = () => {
      limit += pageSize
      reload()
    }
    renderIfChanged(footer, [hasMore, !shown.length, filter], () =>
      hasMore ? button('Show more', showMore) : !shown.length && (filter ? 'No matches.' : empty))
  }

  // Only cells that look different are replaced, so a refresh doesn't interrupt a click.
  function render(shown) {
    head.hidden = !shown.length
    while (body.childElementCount > shown.length) body.lastChild.remove()
    for (const [index, item] of shown.entries()) {
      const row = body.children[index] ?? body.appendChild(h('.line', columns.map(() => h('div'))))
      for (const [column, content] of cells(item).entries()) {
        const cell = h('div', {'data-label': columns[column] || null, 'data-id': item.id}, content)
        if (!cell.isEqualNode(row.children[column])) row.children[column].replaceWith(cell)
      }
    }
  }

  function reload(newFilter = filter) {
    filter = newFilter
    const signal = restart()
    poll(signal, () => load(signal),
      error => renderIfChanged(footer, error.message, () => errorNotice(error)))
  }

  head.hidden = true
  reload()
  return {element: h('.card.table' + style, head, body, footer), reload}
}

/** Renders the remaining part of a TTL as a bar. */
export function timeLeft({remainingSeconds: left, ttlSeconds: ttl}) {
  const percent = Math.min(100, left / ttl * 100)
  const bar = h(percent < 40 ? 'i.soon' : 'i', {style: `width:${percent}%`})
  return h('.time-left', h('span.meter', bar), h('span', formatDuration(left)))
}

// Element construction and shared widgets.
//
// Keys, values, and names are untrusted, so they are always inserted as text. The Content Security
// Policy makes any attempt to parse a string as HTML throw.

export const $ = id => document.getElementById(id)

const isPresent = item => item != null && item !== false && item !== ''

/**
 * Creates an element from a tag with classes, followed by children and attributes in any order:
 * `h('a.button', {href: '#keys'}, 'Keys')`. The default tag is `div`.
 */
export function h(selector, ...items) {
  const [tag, ...classes] = selector.split('.')
  const element = document.createElement(tag || 'div')
  if (classes.length) element.className = classes.join(' ')
  for (const item of items.flat(Infinity).filter(isPresent)) {
    if (item instanceof Node || typeof item !== 'object') {
      element.append(item)
      continue
    }
    for (const [name, value] of Object.entries(item)) {
      if (name.startsWith('on')) element[name] = value
      else if (name === 'style') element.style.cssText = value
      else if (value != null && value !== false) element.setAttribute(name, value)
    }
  }
  return element
}

export function setChildren(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter(isPresent))
}

const renderedData = new WeakMap()

/** Renders an element only if its data has changed, which preserves focus and text selection. */
export function renderIfChanged(element, data, render) {
  const text = JSON.stringify(data)
  if (renderedData.get(element) === text) return
  renderedData.set(element, text)
  setChildren(element, render())
}

export const button = (label, onclick, style = '') =>
  h('button.button' + style, {type: 'button', onclick}, label)

export const cliHint = command => h('p.cli', 'CLI equivalent: ', h('code', command))

export const notice = (level, ...children) => h('.notice.' + level, {role: 'alert'}, children)

export const errorNotice = error => notice('failed', error.message)

/** Returns a description list of `[term, description]` pairs, skipping those that are absent. */
export const facts = (...pairs) =>
  h('dl.facts', pairs.filter(Boolean).map(([term, text]) => h('div', h('dt', term), h('dd', text))))

/** Returns a search field that calls `onSearch` once the user pauses typing. */
export function searchField(label, onSearch) {
  let timer
  const field = h('input.search', {
    type: 'search', placeholder: label, 'aria-label': label, autocapitalize: 'off',
    spellcheck: 'false', maxlength: 256,
    oninput() {
      clearTimeout(timer)
      timer = setTimeout(() => field.isConnected && onSearch(field.value), 200)
    },
  })
  return field
}

let toastTimer

/** Briefly confirms that an action succeeded. */
export function toast(text) {
  setChildren($('toast'), h('span', text))
  clearTimeout(toastTimer)
  toastTimer = setTimeout(() => setChildren($('toast')), 4000)
}

/** Shows a modal dialog, which is removed when it closes. */
export function openDialog(style, title, ...children) {
  const dialog = h('dialog' + style, {'aria-label': title, onclose: () => dialog.remove()},
    h('h2', title), children)
  document.body.append(dialog)
  dialog.showModal()
  return dialog
}

/** Asks before running a destructive action. If the action throws, the dialog shows the error. */
export function confirmAction({title, body, label, action}) {
  const result = h('div')
  const cancel = button('Cancel', () => dialog.close())
  const confirm = button(label, async () => {
    confirm.disabled = true
    try {
      await action()
      dialog.close()
    } catch (error) {
      setChildren(result, errorNotice(error))
      confirm.disabled = false
    }
  }, '.danger')
  const dialog = openDialog('.confirm', title, body, result, h('.actions', cancel, confirm))
  cancel.focus()
}

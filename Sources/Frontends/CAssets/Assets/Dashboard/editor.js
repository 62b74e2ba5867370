// The dialog that creates or edits a key with compare-and-swap.

import {display, escapeInvisible, fromArray, fromText, toHex, toPlainText} from './bytes.js'
import {renderDiff} from './diff.js'
import {
  button, confirmAction, errorNotice, h, notice, openDialog, setChildren, toast,
} from './dom.js'
import {formatCount, formatSize, jsonError} from './format.js'
import {MAX_VALUE_BYTES, readKey, writeKey} from './store.js'

/**
 * The ways to edit a value. Each returns a draft, or null if it can't represent the value exactly.
 * A draft has the text to edit and a function that converts text to bytes or throws.
 */
const encodings = {
  Text(bytes) {
    // A text area converts all line endings to LF, so it can preserve only one style per value.
    const ending = bytes.includes('\r') ? '\r\n' : '\n'
    const parse = text => fromText(text.replaceAll('\n', ending))
    const text = toPlainText(bytes)?.replace(/\r\n?/g, '\n')
    return text != null && parse(text) === bytes ? {text, parse} : null
  },
  Hex: bytes => isLarge(bytes) ? null : {text: toHex(bytes), parse: parseHex},
  Base64: bytes =>
    isLarge(bytes) ? null : {text: btoa(bytes).replace(/.{64}/g, '$&\n'), parse: parseBase64},
}

/** Returns whether the encoded value would make a text area unresponsive. */
const isLarge = bytes => bytes.length > 65536

/** Returns a draft that holds a value which no encoding can edit. */
const opaqueDraft = bytes => ({
  text: `${formatSize(bytes.length)} of binary data. To replace it, load a file.`,
  parse: () => bytes,
})

function parseHex(text) {
  const digits = text.replace(/\s/g, '')
  if (/[^\da-f]/i.test(digits) || digits.length % 2) {
    throw new Error('Invalid hex: expected pairs of the digits 0 to 9 and a to f.')
  }
  return digits.replace(/../g, pair => String.fromCharCode(parseInt(pair, 16)))
}

function parseBase64(text) {
  try {
    return atob(text)
  } catch {
    throw new Error('Invalid Base64.')
  }
}

function checkSize(byteCount) {
  if (byteCount <= MAX_VALUE_BYTES) return
  throw new Error(`The value is too large: ${formatCount(byteCount)} bytes `
    + `(limit ${formatCount(MAX_VALUE_BYTES)}).`)
}

/** A field for a byte string. It runs user actions through `attempt`, which reports errors. */
class ValueField {
  #draft
  #area = h('textarea', {'aria-label': 'Value', spellcheck: 'false', autocapitalize: 'off'})
  #tabs = h('.segments')
  #warning = h('p.attention', {role: 'status', hidden: true})
  #isText

  constructor(bytes, attempt) {
    this.attempt = attempt
    const picker = h('input', {type: 'file', hidden: true, onchange: () => attempt(async () => {
      const [file] = picker.files
      picker.value = ''
      checkSize(file.size)
      this.value = fromArray(new Uint8Array(await file.arrayBuffer()))
    })})
    this.element = h('.field.grows',
      h('.toolbar', h('span', 'Value'), this.#tabs, button('Load file', () => picker.click())),
      this.#area, this.#warning, picker)
    this.#area.oninput = () => this.#checkJSON()
    this.value = bytes
  }

  get value() { return this.#draft.parse(this.#area.value) }

  set value(bytes) {
    for (const [name, makeDraft] of Object.entries(encodings)) {
      const draft = makeDraft(bytes)
      if (!draft) continue
      this.#show(draft, name)
      return
    }
    this.#show(opaqueDraft(bytes), null)
  }

  focus() {
    this.#area.setSelectionRange(0, 0)
    this.#area.focus()
  }

  #show(draft, name) {
    this.#draft = draft
    this.#area.disabled = name == null
    this.#area.value = draft.text
    this.#isText = name === 'Text'
    this.#checkJSON()
    setChildren(this.#tabs, Object.keys(encodings).map(other => h('button', other, {
      type: 'button', 'aria-pressed': String(other === name),
      onclick: () => this.attempt(() => this.#convert(other)),
    })))
  }

  /** Warns about text that starts like JSON but isn't. It can still be saved. */
  #checkJSON() {
    const error = this.#isText && jsonError(this.#area.value)
    this.#warning.hidden = !error
    this.#warning.textContent = error ? `This isn’t valid JSON: ${escapeInvisible(error)}` : ''
  }

  #convert(name) {
    const draft = encodings[name](this.value)
    if (draft) return this.#show(draft, name)
    throw new Error(name !== 'Text'
      ? 'Hex and Base64 are available for values of up to 64 KiB.'
      : 'Editing as text would alter this value, which has binary data or mixed line endings.')
  }
}

/** A field that keeps, removes, or sets a key's expiration. */
class ExpirationField {
  #keep = h('option', {value: 'keep'})
  #never = h('option', {value: 'never'}, 'Never expire')
  #ttl = h('input', {name: 'ttl', 'aria-label': 'TTL', placeholder: '30s, 5m, 2h, or 1d'})
  #mode = h('select', {'aria-label': 'Expiration', onchange: () => this.#select(this.#mode.value)},
    this.#keep, this.#never, h('option', {value: 'ttl'}, 'Expire after'))
  element = h('.field', h('span', 'Expiration'), h('.inline', this.#mode, this.#ttl))

  /** Adapts the choices to the entry that will be replaced, or to a new key if it is null. */
  rebase(entry, hadLease = false) {
    this.#keep.textContent = entry?.lease ? 'Keep the current expiration' : 'Never expire'
    this.#never.hidden = !entry?.lease
    // A lease doesn't outlive its key, so make the user choose a new expiration.
    this.#select(hadLease && !entry && this.#mode.value === 'keep' ? 'ttl' : this.#mode.value)
  }

  #select(mode) {
    this.#mode.value = mode
    this.#ttl.hidden = mode !== 'ttl'
    this.#ttl.required = mode === 'ttl'
  }

  /** Returns the query parameters for writing over `base`. */
  parameters(base) {
    if (this.#mode.value === 'ttl') return {ttl: fromText(this.#ttl.value.trim())}
    return {keepTtl: this.#mode.value === 'keep' && base != null}
  }
}

class Editor {
  #messages = h('div')
  #expiration = new ExpirationField()
  #submit = h('button.button.primary', {type: 'submit'})

  constructor({key, prefix = '', entry = null, value = entry?.value ?? '', hadLease, onSave}) {
    Object.assign(this, {key, onSave, base: entry, initialValue: value})
    this.value = new ValueField(value, action => this.#attempt(action))
    this.name = key == null && h('input.mono', {
      name: 'key', value: prefix, required: true, autocomplete: 'off', autocapitalize: 'off',
      spellcheck: 'false', oninput: () => this.#rebase(null, 'Create'),
    })
    this.#rebase(entry, entry ? 'Save' : 'Create')
    if (hadLease) this.#expiration.rebase(entry, true)
    const form = h('form', {
      onsubmit: event => {
        event.preventDefault()
        if (!this.#submit.disabled) this.#attempt(() => this.#save())
      },
      onkeydown: event => {
        if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) form.requestSubmit()
      },
    }, this.name ? h('label.field', h('span', 'Key'), this.name) : h('p.name', display(key)),
    this.#messages, this.value.element, this.#expiration.element,
    h('.actions', button('Cancel', () => this.#cancel()), this.#submit))
    this.dialog = openDialog('.editor', entry ? 'Edit key' : 'New key', form)
    this.dialog.oncancel = event => {
      event.preventDefault()
      this.#cancel()
    }
    const warn = event => this.#isDirty() && event.preventDefault()
    addEventListener('beforeunload', warn)
    this.dialog.addEventListener('close', () => removeEventListener('beforeunload', warn))
    if (this.name) this.name.setSelectionRange(prefix.length, prefix.length)
    else this.value.focus()
  }

  #isDirty() {
    try {
      return this.value.value !== this.initialValue
    } catch {
      return true
    }
  }

  #cancel() {
    if (!this.#isDirty()) return this.dialog.close()
    confirmAction({
      title: 'Discard your changes?', body: h('p', 'The value hasn’t been saved.'),
      label: 'Discard', action: () => this.dialog.close(),
    })
  }

  async #attempt(action) {
    this.#messages.querySelector('.notice.failed')?.remove()
    this.#submit.disabled = true
    try {
      await action()
    } catch (error) {
      this.#messages.prepend(errorNotice(error))
    }
    this.#submit.disabled = false
  }

  /** Makes the next save conditional on `entry`. */
  #rebase(entry, label, ...messages) {
    this.#expiration.rebase(entry, this.key != null && Boolean(this.base?.lease))
    this.base = entry
    this.#submit.textContent = label
    setChildren(this.#messages, messages)
  }

  async #save() {
    const key = this.key ?? fromText(this.name.value), value = this.value.value
    checkSize(value.length)
    try {
      const result = await writeKey(key, value, this.base, this.#expiration.parameters(this.base))
      toast(`Saved at revision ${result.revision}`)
      this.dialog.close()
      this.onSave(key)
    } catch (error) {
      if (error.status !== 412) throw error
      this.#showConflict(await readKey(key), value)
    }
  }

  #showConflict(current, value) {
    if (!current) {
      return this.#rebase(null, 'Create again', notice('attention',
        h('b', 'This key was deleted or expired while you were editing.'), ' Nothing was saved.'))
    }
    const useTheirs = () => {
      this.value.value = this.initialValue = current.value
      this.#rebase(current, 'Save')
    }
    const [headline, caption, diff] = this.base
      ? ['This key changed while you were editing.', 'This is what changed:',
        renderDiff(this.base.value, current.value)]
      : ['This key already exists.', 'Overwriting it would make this change:',
        renderDiff(current.value, value)]
    const details = current.value === value ? ' It already has your value.'
      : [' Nothing was saved. ', caption, diff, button('Discard mine and use theirs', useTheirs)]
    this.#rebase(current, `Overwrite revision ${current.revision}`,
      notice('attention', h('b', headline), details))
  }
}

/**
 * Opens the editor and calls `onSave` with the key after a successful write.
 *
 * To edit a key, pass `key` and its current `entry`, which is null if the key doesn't exist. To let
 * the user choose a name, pass its initial text as `prefix`. `value` overrides the initial value.
 * Set `hadLease` if that value comes from a version of the key that had an expiration.
 */
export function openEditor(options) {
  new Editor(options)
}

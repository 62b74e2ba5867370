// Keys and values are arbitrary bytes. The dashboard holds them as byte strings, which have one
// character from U+0000 to U+00FF per byte, so they sort and slice as they do in the store.

const decoder = new TextDecoder('utf-8', {fatal: true, ignoreBOM: true})
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu

const hex = (character, width = 2) => character.codePointAt(0).toString(16).padStart(width, '0')

export function fromArray(array) {
  let bytes = ''
  for (let start = 0; start < array.length; start += 8192) {
    bytes += String.fromCharCode(...array.subarray(start, start + 8192))
  }
  return bytes
}

export function toArray(bytes) {
  const array = new Uint8Array(bytes.length)
  for (let index = 0; index < bytes.length; index++) array[index] = bytes.charCodeAt(index)
  return array
}

export const fromText = text => fromArray(new TextEncoder().encode(text))

/** Returns the bytes as text, or null if they aren't valid UTF-8. */
export function toText(bytes) {
  try {
    return decoder.decode(toArray(bytes))
  } catch {
    return null
  }
}

/** Returns the bytes as text, or null if they are binary or contain unusual control characters. */
export const toPlainText = bytes => /[\0-\x08\v\f\x0e-\x1f\x7f]/.test(bytes) ? null : toText(bytes)

/** Decodes the API's representation of bytes, which is a string or `{base64}`. */
export const fromJSON = value => typeof value === 'string' ? fromText(value) : atob(value.base64)

export const toJSON = bytes => ({base64: btoa(bytes)})

/** Percent-encodes everything but unreserved characters. */
export const percentEncode = bytes => bytes.replace(/[^\w.~-]/g, byte => '%' + hex(byte))

export const percentDecode = text =>
  fromText(text).replace(/%([\da-f]{2})/gi, (_, code) => String.fromCharCode(parseInt(code, 16)))

/** Escapes control, zero-width, and bidirectional characters, which could disguise a name. */
export const escapeInvisible = text => text.replace(INVISIBLE, match => `\\u{${hex(match, 1)}}`)

/** Escapes invisible characters other than tabs and line endings. */
export const escapeLines = text => text.replace(/[^\t\r\n]+/g, escapeInvisible)

const escapeBytes = bytes => bytes.replace(/[^ -~]/g, byte => '\\x' + hex(byte))

/** Returns a name as one line of visible text. */
export function display(bytes) {
  const text = toText(bytes)
  return text == null ? escapeBytes(bytes) : escapeInvisible(text)
}

/** Returns a name as a word for Bash. */
export function shellQuote(bytes) {
  if (/^[\w@%+:,./][\w@%+=:,./-]*$/.test(bytes)) return bytes
  if (display(bytes) === toText(bytes)) return `'${toText(bytes).replaceAll("'", "'\\''")}'`
  return `$'${escapeBytes(bytes.replace(/['\\]/g, '\\$&'))}'`
}

/** Returns hexadecimal digit pairs, 16 to a line. */
export const toHex = bytes =>
  bytes.replace(/[^]/g, (byte, index) => (index % 16 ? ' ' : index ? '\n' : '') + hex(byte))

/** Returns lines that each show an offset and 16 bytes, in hexadecimal and as ASCII. */
export const hexDump = bytes => (bytes.match(/[^]{1,16}/g) ?? []).map((row, index) => [
  (index * 16).toString(16).padStart(6, '0'), toHex(row).padEnd(47), row.replace(/[^ -~]/g, '.'),
].join('  ')).join('\n')

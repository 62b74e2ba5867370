// Formatting of numbers, sizes, and times.

export const formatCount = number => Math.round(number).toLocaleString('en-US')

export function formatCompact(number) {
  if (number >= 1e6) return +(number / 1e6).toFixed(1) + ' M'
  return number >= 1e4 ? Math.round(number / 1e3) + ' k' : formatCount(number)
}

export function formatDuration(seconds) {
  if (seconds == null) return '–'
  if (seconds < .01) return (seconds * 1e3).toFixed(1) + ' ms'
  if (seconds < 1) return Math.round(seconds * 1e3) + ' ms'
  if (seconds < 10) return seconds.toFixed(1).replace('.0', '') + ' s'
  if (seconds < 120) return Math.floor(seconds) + ' s'
  if (seconds < 7200) return Math.floor(seconds / 60) + ' min'
  if (seconds < 172800) return Math.floor(seconds / 3600) + ' h'
  return Math.floor(seconds / 86400) + ' d'
}

export function formatSize(bytes) {
  if (bytes < 1024) return bytes + ' B'
  if (bytes < 1048576) return (bytes / 1024).toFixed(1) + ' KiB'
  if (bytes < 2 ** 30) return (bytes / 1048576).toFixed(1) + ' MiB'
  return (bytes / 2 ** 30).toFixed(1) + ' GiB'
}

export const formatTime = timestamp => new Date(timestamp).toTimeString().slice(0, 8)

export const plural = (number, noun, pluralForm = noun + 's') =>
  `${formatCount(number)} ${Math.round(number) === 1 ? noun : pluralForm}`

const startsLikeJSON = text => /^\s*[{[]/.test(text)

/** Returns the syntax error in text that starts like a JSON object or array, or null. */
export function jsonError(text) {
  try {
    if (startsLikeJSON(text)) JSON.parse(text)
    return null
  } catch (error) {
    return error.message
  }
}

/**
 * Indents a JSON object or array, and returns any other text unchanged.
 *
 * The tokens are copied instead of reencoded, because parsing rounds large numbers.
 */
export function indentJSON(text) {
  if (text.length > 65536 || !startsLikeJSON(text) || jsonError(text)) return text
  let depth = 0
  const newline = () => '\n' + '  '.repeat(Math.min(depth, 32))
  return text.replace(/"(?:[^"\\]|\\.)*"|[{[]\s*[}\]]|[{}[\],:]|\s+/g, token => {
    if (token === '{' || token === '[') depth++
    if (token === '}' || token === ']') depth--
    if ('{[,'.includes(token)) return token + newline()
    if ('}]'.includes(token)) return newline() + token
    return token === ':' ? ': ' : token.trim()
  })
}

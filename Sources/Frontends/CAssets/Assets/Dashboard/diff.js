// Line-by-line comparison of two values.

import {escapeInvisible, toHex, toPlainText} from './bytes.js'
import {h} from './dom.js'
import {formatSize, indentJSON, plural} from './format.js'

/** The size of the comparison table above which the differing region is shown as replaced. */
const MAX_TABLE_CELLS = 4e6
const MAX_BINARY_BYTES = 65536
const MAX_ROWS = 400
const MAX_LINE_LENGTH = 2000
const CONTEXT_LINES = 3

/** Returns the length of the common prefix of two sequences, and of the suffix that follows it. */
function commonEnds(left, right) {
  const limit = Math.min(left.length, right.length)
  let prefix = 0, suffix = 0
  while (prefix < limit && left[prefix] === right[prefix]) prefix++
  while (suffix < limit - prefix && left.at(-1 - suffix) === right.at(-1 - suffix)) suffix++
  return [prefix, suffix]
}

const mark = (sign, lines) => lines.map(text => ({sign, text}))

/** Returns the edits that turn one list of lines into another, by longest common subsequence. */
function align(left, right) {
  if (left.length * right.length > MAX_TABLE_CELLS) return [...mark('-', left), ...mark('+', right)]
  const width = right.length + 1, table = new Uint16Array((left.length + 1) * width)
  const length = (i, j) => table[i * width + j]
  for (let i = left.length - 1; i >= 0; i--) {
    for (let j = right.length - 1; j >= 0; j--) {
      table[i * width + j] = left[i] === right[j]
        ? length(i + 1, j + 1) + 1 : Math.max(length(i + 1, j), length(i, j + 1))
    }
  }
  const rows = []
  let i = 0, j = 0
  while (i < left.length && j < right.length) {
    const sign = left[i] === right[j] ? ' ' : length(i + 1, j) >= length(i, j + 1) ? '-' : '+'
    rows.push({sign, text: sign === '+' ? right[j] : left[i]})
    if (sign !== '+') i++
    if (sign !== '-') j++
  }
  return [...rows, ...mark('-', left.slice(i)), ...mark('+', right.slice(j))]
}

function diffLines(left, right) {
  const [prefix, suffix] = commonEnds(left, right)
  const middle = lines => lines.slice(prefix, lines.length - suffix)
  return [
    ...mark(' ', left.slice(0, prefix)),
    ...align(middle(left), middle(right)),
    ...mark(' ', left.slice(left.length - suffix)),
  ]
}

/** Returns both values as text, or null if they are binary and too large to compare. */
function comparableTexts(values) {
  const texts = values.map(toPlainText)
  if (texts.includes(null)) {
    return values.some(value => value.length > MAX_BINARY_BYTES) ? null : values.map(toHex)
  }
  const indented = texts.map(indentJSON)
  return indented[0] === indented[1] ? texts : indented
}

/** Renders a line, highlighting the part that differs from the line that it replaces. */
function renderRow({sign, text}, counterpart) {
  const visible = part => escapeInvisible(part.replaceAll('\t', '    '))
  const head = part => part.length > MAX_LINE_LENGTH ? part.slice(0, MAX_LINE_LENGTH) + '…' : part
  const style = {'-': '.removed', '+': '.added', ' ': '.same'}[sign]
  const characters = counterpart ? [...text] : []
  const [prefix, suffix] = commonEnds(characters, [...counterpart?.text ?? ''])
  const isSimilar = counterpart && prefix + suffix >= (text.length + counterpart.text.length) / 6
  if (!isSimilar) return h(style, visible(head(text)))
  const part = (start, end) => characters.slice(start, end).join('')
  const start = Math.max(0, prefix - 200), end = characters.length - suffix
  return h(style, start > 0 && '…', visible(part(start, prefix)),
    h('mark', visible(head(part(prefix, end)))), visible(part(end, end + 200)), suffix > 200 && '…')
}

/** Returns the other row if `rows[index]` is part of a replacement of one line by another. */
function counterpartOf(rows, index) {
  const first = rows[index].sign === '-' ? index : index - 1
  const signs = [-1, 0, 1, 2].map(offset => rows[first + offset]?.sign ?? ' ').join('')
  return signs === ' -+ ' ? rows[first === index ? index + 1 : first] : null
}

/** Renders the difference between two byte strings. */
export function renderDiff(before, after) {
  if (before === after) return h('p.none', 'The value is the same.')
  const texts = comparableTexts([before, after])
  if (!texts) {
    return h('p.none', `Binary value: ${formatSize(before.length)} before and `,
      `${formatSize(after.length)} after. The first difference is at byte `,
      `${commonEnds(before, after)[0]}.`)
  }
  const rows = diffLines(...texts.map(text => text ? text.split('\n') : []))
  const elements = []
  let skipped = 0
  const flush = kind => {
    if (skipped) elements.push(h('.gap', plural(skipped, kind + ' line')))
    skipped = 0
  }
  for (const [index, row] of rows.entries()) {
    const nearby = rows.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1)
    if (elements.length >= MAX_ROWS || nearby.every(other => other.sign === ' ')) {
      skipped++
      continue
    }
    flush('unchanged')
    elements.push(renderRow(row, counterpartOf(rows, index)))
  }
  flush(elements.length >= MAX_ROWS ? 'more' : 'unchanged')
  return h('.diff', elements)
}

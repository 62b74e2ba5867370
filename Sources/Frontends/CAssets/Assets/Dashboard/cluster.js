// The Cluster view: the diagnosis, the store's size, a timeline per node, and recent events.

import {colors, createChart, drawCurve} from './charts.js'
import {cliHint, facts, h, renderIfChanged, setChildren} from './dom.js'
import {
  formatCompact, formatCount, formatDuration, formatSize, formatTime, plural,
} from './format.js'
import {
  STEP_MS, WINDOW_MS, appendedByLeader, cluster, clusterEvents, follow, isLate, isStale, receivedAt,
  ticks, wasUnreachable,
} from './live.js'

const MAX_EVENTS_SHOWN = 12
const SEVERITY_STYLES = {ok: 'ok', info: 'neutral', warning: 'attention', critical: 'failed'}

const maxOverTicks = value => Math.max(0, ...ticks.map(value))

export const roleName = role => role === 'nonMember' ? 'not a member' : role

/** Renders the diagnosis's summary and impact into a heading and a subtitle. */
export function renderSummary(head, subtitle) {
  if (isStale()) {
    renderIfChanged(head, null, () => 'The cluster’s status is unknown.')
    return setChildren(subtitle, `The last update arrived at ${formatTime(receivedAt)}.`)
  }
  const {state, summary, impact, leader, leaderAgeSeconds, term} = cluster
  renderIfChanged(head, [state, summary, impact], () =>
    [h('span.' + SEVERITY_STYLES[state], summary), ' ' + impact])
  if (!leader) return setChildren(subtitle, `Term ${term}.`)
  setChildren(subtitle, h('b', `Node ${leader} has been leader`),
    ` since ${formatTime(receivedAt - leaderAgeSeconds * 1000)}, term ${term}.`)
}

/** Renders the current request rates and the store's size, or dashes for what is unknown. */
function renderTotals() {
  const {rates = {}, keyCount, quotaBytes, quotaUsedBytes} = isStale() ? {} : cluster
  const count = number => number == null ? '–' : formatCount(number)
  const percent = Math.floor(quotaUsedBytes / quotaBytes * 100)
  const quota = !quotaBytes ? '–'
    : [`${percent}%`, h('small', `${formatSize(quotaUsedBytes)} of ${formatSize(quotaBytes)}`)]
  return facts(['Writes/s', count(rates.writesPerSecond)], ['Reads/s', count(rates.readsPerSecond)],
    ['Errors/s', h(rates.errorsPerSecond ? 'span.failed' : 'span', count(rates.errorsPerSecond))],
    ['Write p99', formatDuration(rates.writeP99Seconds)], ['Keys', count(keyCount)],
    ['Quota used', quota])
}

/**
 * Draws the entries that a node appended per tick. Bars are opaque while the node was the leader.
 * A red line marks the periods when it was unreachable.
 */
function drawNode({ctx, width, height, x, step}, id, labelsTerms) {
  const top = Math.max(4, maxOverTicks(appendedByLeader) * 1.75)
  let labelStart = Infinity
  // Go back in time, so that the newest term gets its label if several are close together.
  for (const [index, tick] of [...ticks.entries()].reverse()) {
    const node = tick.nodes[id], left = x(tick.at) - step
    ctx.globalAlpha = !node ? .8 : node.isLeader ? 1 : .5
    ctx.fillStyle = node ? colors.t0 : colors.bad
    if (node) {
      const bar = Math.max(2, Math.min(1, node.appended / top) * (height - 14))
      ctx.fillRect(left + .4, height - 2 - bar, Math.max(1, step - .8), bar)
    } else if (wasUnreachable(tick, id)) {
      ctx.fillRect(left, height - 4, step + .5, 2)
    }
    const previousTerm = ticks[index - 1]?.term
    if (!previousTerm || tick.term <= previousTerm || left < 0) continue
    ctx.globalAlpha = 1
    ctx.fillStyle = colors.faint
    ctx.fillRect(left, 0, 1, height)
    ctx.font = '11.5px system-ui, sans-serif'
    const label = 'term ' + tick.term, labelWidth = ctx.measureText(label).width + 6
    const start = left + 6 + labelWidth < width ? left + 6 : left - labelWidth
    if (!labelsTerms || start + labelWidth > labelStart) continue
    ctx.fillText(label, start, 13)
    labelStart = Math.min(start, left)
  }
}

// A scale maps a value to a fraction of the chart's height, and has labeled grid lines.

const latencyScale = () => ({
  position: seconds => Math.min(.94, Math.log10(Math.max(seconds, 1e-4) / 1e-4) / 4.25),
  lines: [[.001, '1 ms'], [.01, '10 ms'], [.1, '100 ms']],
})

function trafficScale() {
  const maximum = Math.max(9, maxOverTicks(tick => Math.max(tick.reads, tick.writes, tick.errors)))
  const power = 10 ** Math.floor(Math.log10(maximum))
  const top = [1, 2, 3, 5, 10].find(factor => factor * power >= maximum) * power
  return {position: rate => .03 + rate / top * .8, lines: [[top, formatCompact(top) + '/s']]}
}

/** Returns a timeline row with one curve per `[field, color]` pair, and a function to update it. */
function curveRow(title, caption, makeScale, curves) {
  const labels = h('.scale'), numbers = h('.num')
  const canvas = createChart('.curves', view => {
    const {position, lines} = makeScale(), y = value => view.height * (1 - position(value))
    view.ctx.fillStyle = colors.line
    for (const [value] of lines) view.ctx.fillRect(0, Math.round(y(value)), view.width, 1)
    for (const [index, [field, color]] of curves.entries()) {
      // A red line along the axis would suggest errors when there are none.
      const value = tick => field === 'errors' && !tick.errors ? null : tick[field]
      drawCurve(view, value, y, colors[color], index === 0)
    }
  })
  function update(...texts) {
    const {position, lines} = makeScale()
    renderIfChanged(labels, lines, () => lines.map(([value, text]) =>
      h('span', {style: `bottom:${position(value) * 100}%`}, text)))
    setChildren(numbers, curves.map(([, color], index) => h(index ? 'small' : 'b',
      h('i.swatch', {style: `background:var(--${color})`}), texts[index])))
  }
  const label = h('.label', h('b', title), h('small', caption))
  return {element: h('.row', label, labels, canvas, numbers), update}
}

function describeProgress(node) {
  if (node.role === 'unreachable') {
    const seconds = node.lastContactSeconds
    return seconds == null ? 'no response' : `no response for ${formatDuration(seconds)}`
  }
  if (node.fault) return 'unavailable'
  if (isLate(node)) return 'status is late'
  if (node.lagEntries > 9) return `${formatCount(node.lagEntries)} entries behind`
  return `fsync ${formatDuration(node.fsyncP50Seconds)}`
}

/** Renders a node's labels, for the present or for the tick under the pointer. */
function updateNodeRow(row, node, tick, isPast) {
  const sample = tick.nodes[node.id], isCurrent = !isPast && !isStale()
  const absence = wasUnreachable(tick, node.id) ? 'unreachable' : 'unknown'
  const pastRole = !sample ? absence : sample.isLeader ? 'leader' : 'follower'
  const role = isPast ? pastRole : isCurrent ? node.role : 'unknown'
  renderIfChanged(row.firstChild, [role, node.address, node.version], () => [
    h('b', 'Node ' + node.id), h('span.tag.' + role, roleName(role)), h('small', node.address),
    node.version && h('small.version', 'version ' + node.version)])
  const details = isCurrent
    ? [describeProgress(node), node.memoryBytes && 'memory ' + formatSize(node.memoryBytes)]
    : [isPast && sample && 'appended ' + plural(sample.appended, 'entry', 'entries')]
  setChildren(row.lastChild, sample && h('span', 'log index ', h('b', formatCount(sample.last))),
    details.filter(Boolean).map(text => h('small', text)))
}

function createTimeline() {
  const nodes = h('div'), crosshair = h('.crosshair'), timeLabel = h('em')
  const latency = curveRow('Write latency', 'request to response', latencyScale,
    [['p99', 't1'], ['median', 't0']])
  const traffic = curveRow('Requests', 'all nodes', trafficScale,
    [['writes', 't0'], ['reads', 't2'], ['errors', 'bad']])
  let pointer = null
  function point(event) {
    const frame = nodes.querySelector('canvas').getBoundingClientRect()
    const fraction = (event?.clientX - frame.left) / frame.width
    pointer = fraction >= 0 && fraction <= 1 ? fraction : null
    if (event) crosshair.style.left = event.clientX - element.getBoundingClientRect().left + 'px'
    update()
  }
  const times = ['60 s ago', '45 s', '30 s', '15 s', 'now'].map(text => h('span', text))
  const element = h('.card.timeline', {onpointermove: point, onpointerleave: () => point(null)},
    h('.caption', 'Log entries that each node appended'), nodes, latency.element, traffic.element,
    h('.axis', h('div', times), timeLabel), crosshair)
  function update() {
    const isPast = pointer != null, time = receivedAt - STEP_MS - (1 - pointer) * WINDOW_MS
    const tick = isPast && ticks.find(tick => tick.at >= time) || ticks.at(-1)
    if (!tick) return
    renderIfChanged(nodes, cluster.nodes.map(node => node.id), () => cluster.nodes.map(
      ({id}, index) =>
        h('.row', h('.label'), createChart('', view => drawNode(view, id, !index)), h('.num'))))
    cluster.nodes.forEach((node, index) => updateNodeRow(nodes.children[index], node, tick, isPast))
    const {p99, median, writes, reads, errors} = isStale() && !isPast ? {} : tick
    const rate = (count, noun) => count == null ? `– ${noun}s/s`
      : `${formatCompact(count)} ${noun}${Math.round(count) === 1 ? '' : 's'}/s`
    latency.update(formatDuration(p99) + ' p99', formatDuration(median) + ' median')
    traffic.update(rate(writes, 'write'), rate(reads, 'read'), rate(errors, 'error'))
    crosshair.hidden = !isPast
    timeLabel.textContent = isPast ? formatTime(tick.at) : ''
  }
  return {element, update}
}

/** Renders the problems. An unchanged part is left in place, so that a command can be selected. */
function updateProblems(list, problems) {
  list.hidden = !problems.length
  renderIfChanged(list, problems.map(({code, node, severity}) => [code, node, severity]), () =>
    problems.map(({severity}) => h('li', h('span.tag.' + severity, severity), h('p'), h('div'))))
  for (const [index, {message, advice, command}] of problems.entries()) {
    const [, text, fix] = list.children[index].children
    renderIfChanged(text, [message, advice], () => [h('b', message), advice && ' ' + advice])
    renderIfChanged(fix, [command], () => command && h('code', command))
  }
}

const renderEvent = ({at, message, detail}) => h('li.event',
  h('span.at', formatTime(at)), h('span', message, detail && h('small', ' ' + detail)))

export function clusterView(signal) {
  const head = h('h1.verdict'), subtitle = h('p.sub'), timeline = createTimeline()
  const problems = h('ul.card.problems'), totals = h('.card.totals'), history = h('ul')
  follow(signal, () => {
    renderSummary(head, subtitle)
    updateProblems(problems, isStale() ? [] : cluster.problems)
    setChildren(totals, renderTotals())
    timeline.update()
    const events = clusterEvents.slice(0, MAX_EVENTS_SHOWN)
    renderIfChanged(history, events, () => events.map(renderEvent))
  })
  return {elements: [head, subtitle, problems, totals, timeline.element,
    h('.card.events', h('h2', 'Recent events'), history), cliHint('kvctl top')]}
}

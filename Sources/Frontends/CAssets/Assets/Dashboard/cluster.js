// The Cluster view: the verdict, a timeline per node, health checks, and recent events.

import {colors, createChart, drawCurve, termColor} from './charts.js'
import {cliHint, h, renderIfChanged, setChildren} from './dom.js'
import {formatCompact, formatCount, formatDuration, formatTime, plural} from './format.js'
import {
  STEP_MS, WINDOW_MS, appendedByLeader, cluster, follow, isStale, receivedAt, ticks,
} from './live.js'

const maxOverTicks = value => Math.max(0, ...ticks.map(value))

export const roleName = role => ({silent: 'unreachable', outsider: 'not a member'})[role] ?? role

/** Renders the cluster's verdict into a heading and a subtitle. */
export function renderSummary(head, subtitle) {
  if (isStale()) {
    renderIfChanged(head, null, () => 'The cluster’s status is unknown.')
    return setChildren(subtitle, `The last update arrived at ${formatTime(receivedAt)}.`)
  }
  const {state, finding, outlook, leader, leaderFor, term} = cluster
  renderIfChanged(head, [finding, outlook], () => [h('span.' + state, finding), ' ' + outlook])
  if (!leader) return setChildren(subtitle, `Term ${term}.`)
  const recent = ticks.slice(-8)
  const writes = recent.reduce((sum, tick) => sum + tick.writes, 0) / Math.max(1, recent.length)
  const slowest = Math.max(...recent.map(tick => tick.p99 ?? 0))
  setChildren(subtitle, h('b', `Node ${leader} has been leader`),
    ` since ${formatTime(receivedAt - leaderFor * 1000)}, term ${term}. `,
    writes < 1 ? 'No recent writes.' : [h('b', plural(writes, 'write') + '/s'),
      slowest ? `, p99 latency ${formatDuration(slowest)}.` : '.'])
}

/**
 * Draws the entries that a node appended per tick. Bars are colored by term, and opaque while the
 * node was the leader. A red line marks the periods when it was unreachable.
 */
function drawNode({ctx, width, height, x, step}, id, labelsTerms) {
  const top = Math.max(4, maxOverTicks(appendedByLeader) * 1.75)
  let labelStart = Infinity
  // Go back in time, so that the newest term gets its label if several are close together.
  for (const [index, tick] of [...ticks.entries()].reverse()) {
    const node = tick.nodes[id], left = x(tick.at) - step
    ctx.globalAlpha = !node ? .4 : node.isLeader ? 1 : .5
    ctx.fillStyle = node ? termColor(tick.term) : colors.bad
    if (node) {
      const bar = Math.max(2, Math.min(1, node.appended / top) * (height - 14))
      ctx.fillRect(left + .4, height - 2 - bar, Math.max(1, step - .8), bar)
    } else {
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
  const maximum = Math.max(9, maxOverTicks(tick => Math.max(tick.reads, tick.writes))) * 1.08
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
      drawCurve(view, tick => tick[field], y, colors[color], index === 0)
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
  if (node.role === 'silent') {
    return node.silentFor == null ? '' : `unreachable for ${formatDuration(node.silentFor)}`
  }
  if (node.fault) return 'unavailable'
  if (node.behind > 9) return `${formatCount(node.behind)} entries behind`
  return `fsync ${formatDuration(node.sync)}`
}

/** Renders a node's labels, for the present or for the tick under the pointer. */
function updateNodeRow(row, node, tick, isPast) {
  const sample = tick.nodes[node.id]
  const role = !isPast ? node.role : !sample ? 'silent' : sample.isLeader ? 'leader' : 'follower'
  renderIfChanged(row.firstChild, [role, node.address], () =>
    [h('b', 'Node ' + node.id), h('span.tag.' + role, roleName(role)), h('small', node.address)])
  const past = sample ? 'wrote ' + plural(sample.appended, 'entry', 'entries') : ''
  setChildren(row.lastChild, sample && h('span', 'log index ', h('b', formatCount(sample.last))),
    h('small', isPast ? past : describeProgress(node)))
}

function createTimeline() {
  const nodes = h('div'), crosshair = h('.crosshair'), timeLabel = h('em')
  const latency = curveRow('Write latency', 'request to response', latencyScale,
    [['p99', 'lead'], ['median', 't0']])
  const traffic = curveRow('Requests', 'all nodes', trafficScale,
    [['reads', 't2'], ['writes', 't0']])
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
    nodes, latency.element, traffic.element, h('.axis', h('div', times), timeLabel), crosshair)
  function update() {
    const isPast = pointer != null, time = receivedAt - STEP_MS - (1 - pointer) * WINDOW_MS
    const tick = isPast && ticks.find(tick => tick.at >= time) || ticks.at(-1)
    if (!tick) return
    renderIfChanged(nodes, cluster.nodes.map(node => node.id), () => cluster.nodes.map(
      ({id}, index) =>
        h('.row', h('.label'), createChart('', view => drawNode(view, id, !index)), h('.num'))))
    cluster.nodes.forEach((node, index) => updateNodeRow(nodes.children[index], node, tick, isPast))
    const rate = (count, noun) =>
      `${formatCompact(count)} ${noun}${Math.round(count) === 1 ? '' : 's'}/s`
    latency.update(formatDuration(tick.p99) + ' p99', formatDuration(tick.median) + ' median')
    traffic.update(rate(tick.reads, 'read'), rate(tick.writes, 'write'))
    crosshair.hidden = !isPast
    timeLabel.textContent = isPast ? formatTime(tick.at) : ''
  }
  return {element, update}
}

const renderCheck = ({state, name, finding}) => h('li',
  h('span.' + state, {ok: '✓', attention: '!', failed: '✕'}[state]), h('span', name),
  h('span', finding))

const renderEvent = ({ago, what, more}) => h('li.event',
  h('span.at', formatTime(receivedAt - ago * 1000)), h('span', what, more && h('small', more)))

export function clusterView(signal) {
  const head = h('h1.verdict'), subtitle = h('p.sub'), timeline = createTimeline()
  const checks = h('ul.findings'), history = h('ul.findings')
  follow(signal, () => {
    renderSummary(head, subtitle)
    timeline.update()
    renderIfChanged(checks, cluster.checks, () => cluster.checks.map(renderCheck))
    const events = cluster.history.slice(0, 6)
    renderIfChanged(history, events.map(({what, more}) => [what, more]),
      () => events.map(renderEvent))
  })
  return {elements: [head, subtitle, timeline.element,
    h('.two', h('.card', h('h2', 'Health checks'), checks),
      h('.card', h('h2', 'Recent events'), history)),
    cliHint('kvctl top')]}
}

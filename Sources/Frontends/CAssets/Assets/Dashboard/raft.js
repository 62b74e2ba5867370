// The Raft view, which animates elections and log replication.

import {colors, createChart, reducedMotion, termColor} from './charts.js'
import {renderSummary, roleName} from './cluster.js'
import {cliHint, h, renderIfChanged, setChildren} from './dom.js'
import {formatCount} from './format.js'
import {
  STEP_MS, appendedByLeader, cluster, follow, isStale, lastSeen, termOf, ticks,
} from './live.js'

const FLIGHT_MS = 420
const SQUARE_WIDTH = 17

/** The messages that are animated between nodes, as `{from, to, kind, at, color}`. */
let messages = []
/** The last log index of each node ID as `{from, to, at}`, for interpolation between reports. */
let logAnimations = {}
/** The scale of all log tails, a power of ten that increases with the write rate. */
let entriesPerSquare = 1

function animatedIndex(id, at) {
  const {from, to, at: start} = logAnimations[id]
  return from + (to - from) * Math.min(1, (at - start) / STEP_MS)
}

/** Starts the animations for the latest report. */
function animate() {
  const at = Date.now(), leader = ticks.at(-1)?.nodes[cluster.leader]
  const send = (from, to, kind, delay, color) =>
    messages.push({from, to, kind, at: at + delay, color})
  messages = messages.filter(message => at - message.at <= FLIGHT_MS)
  for (const {id, lastIndex: last, role} of cluster.nodes) {
    if (last != null) {
      const shown = logAnimations[id] ? animatedIndex(id, at) : last
      logAnimations[id] = {from: Math.min(shown, last), to: last, at}
    }
    if (role === 'candidate') {
      for (const other of cluster.nodes) {
        if (other.id !== id) send(id, other.id, 'vote request', 0, colors.warn)
      }
    }
    if (!leader || id === cluster.leader) continue
    const count = Math.min(5, leader.appended), color = termColor(cluster.term)
    if (!count) send(cluster.leader, id, 'heartbeat', 0, colors.faint)
    for (let index = 0; index < count; index++) {
      const delay = index * STEP_MS / count
      send(cluster.leader, id, 'entry', delay, color)
      if (role === 'unreachable') continue
      send(id, cluster.leader, 'acknowledgment', delay + FLIGHT_MS, color)
    }
  }
}

function circle(ctx, x, y, radius) {
  ctx.beginPath()
  ctx.arc(x, y, radius, 0, 2 * Math.PI)
}

/** Returns the center of each node ID on a circle. */
function layOut(width, height, nodeRadius) {
  const count = cluster.nodes.length
  const radius = count === 1 ? 0 : Math.min(width / 2 - 20, height / 2 - 26) - nodeRadius
  // Shift three nodes down, because a triangle's apex is farther from its center than its base.
  const middle = height / 2 - 6 + (count === 3 ? radius / 4 : 0)
  return Object.fromEntries(cluster.nodes.map((node, index) => {
    const angle = -Math.PI / 2 + index * 2 * Math.PI / count
    const x = width / 2 + radius * Math.cos(angle) * Math.min(1.25, width / height)
    return [node.id, [x, middle + radius * Math.sin(angle)]]
  }))
}

function drawMessage(ctx, {from, to, kind, at, color}, positions) {
  const progress = (Date.now() - at) / FLIGHT_MS, isAcknowledgment = kind === 'acknowledgment'
  if (progress < 0 || progress > 1 || !positions[from] || !positions[to]) return
  const [[x0, y0], [x1, y1]] = [positions[from], positions[to]], [dx, dy] = [x1 - x0, y1 - y0]
  // Offset acknowledgments so that they don't overlap outgoing entries.
  const side = isAcknowledgment ? 7 / (Math.hypot(dx, dy) || 1) : 0
  const isLost = cluster.nodes.find(node => node.id === to).role === 'unreachable'
  ctx.globalAlpha = isLost ? 1 - progress : 1
  circle(ctx, x0 + dx * progress + dy * side, y0 + dy * progress - dx * side,
    {heartbeat: 2.2, acknowledgment: 3.4}[kind] ?? 5)
  ctx.fillStyle = isAcknowledgment ? colors.card : color
  ctx.strokeStyle = color
  ctx.fill()
  if (isAcknowledgment) ctx.stroke()
}

/** Draws one dot per voter above a leader or candidate, filled if the voter voted for it. */
function drawVotes(ctx, node, x, y) {
  const voters = cluster.nodes.filter(other => other.voter)
  ctx.fillStyle = ctx.strokeStyle = node.role === 'leader' ? colors.ink : colors.warn
  ctx.lineWidth = 1.4
  for (const [index, voter] of voters.entries()) {
    circle(ctx, x + (index - (voters.length - 1) / 2) * 11, y, 3.6)
    if (voter.votedFor === node.id && voter.term === node.term) ctx.fill()
    ctx.stroke()
  }
}

function drawNode(ctx, node, [x, y], radius) {
  const isUnreachable = node.role === 'unreachable', isLeader = node.role === 'leader'
  const isCandidate = node.role === 'candidate'
  circle(ctx, x, y, radius)
  ctx.globalAlpha = 1
  ctx.fillStyle = colors.card
  ctx.fill()
  ctx.globalAlpha = isUnreachable ? 0 : isLeader ? 1 : .22
  ctx.fillStyle = colors.t0
  ctx.fill()
  ctx.globalAlpha = 1
  ctx.lineWidth = isLeader ? 3.5 : 1.5
  ctx.setLineDash(isUnreachable || isCandidate ? [4, 4] : [])
  ctx.lineDashOffset = isCandidate ? -Date.now() / 40 % 8 : 0
  const outlines = {unreachable: colors.bad, leader: colors.ink, candidate: colors.warn}
  ctx.strokeStyle = outlines[node.role] ?? colors.t0
  ctx.stroke()
  ctx.setLineDash([])
  ctx.textAlign = 'center'
  ctx.fillStyle = isUnreachable ? colors.bad : isLeader ? colors.card : colors.ink
  ctx.font = `600 ${Math.round(radius * .6)}px system-ui, sans-serif`
  ctx.fillText(isUnreachable ? '?' : node.term, x, y + radius * .1)
  ctx.font = `${Math.round(radius * .33)}px system-ui, sans-serif`
  if (!isUnreachable) ctx.fillText('term', x, y + radius * .5)
  ctx.fillStyle = colors.ink
  ctx.font = '600 13px system-ui, sans-serif'
  ctx.fillText('Node ' + node.id, x, y + radius + 25)
  if (isLeader || isCandidate) drawVotes(ctx, node, x, y - radius - 11)
}

function drawCluster({ctx, width, height}) {
  const radius = cluster.nodes.length > 5 || width < 380 ? 30 : 40
  const positions = layOut(width, height, radius)
  ctx.lineWidth = 1.5
  ctx.globalAlpha = .35
  for (const node of positions[cluster.leader] ? cluster.nodes : []) {
    ctx.strokeStyle = node.role === 'unreachable' ? colors.bad : colors.faint
    ctx.beginPath()
    ctx.moveTo(...positions[cluster.leader])
    ctx.lineTo(...positions[node.id])
    ctx.stroke()
  }
  if (!reducedMotion) for (const message of messages) drawMessage(ctx, message, positions)
  for (const node of cluster.nodes) drawNode(ctx, node, positions[node.id], radius)
}

function updateLogScale() {
  const recent = ticks.slice(-12).map(appendedByLeader)
  const total = recent.reduce((sum, appended) => sum + appended, 0)
  const rate = total / Math.max(1, recent.length) * 1000 / STEP_MS
  const target = 10 ** Math.max(0, Math.ceil(Math.log10(rate / 12)))
  if (target > entriesPerSquare || target < entriesPerSquare / 10 || rate < 1) {
    entriesPerSquare = target
  }
}

function drawLogTail({ctx, width, height}, id) {
  const node = cluster.nodes.find(node => node.id === id), now = Date.now()
  if (!node) return
  const indexes = Object.keys(logAnimations).map(other => animatedIndex(other, now))
  const last = logAnimations[id] ? animatedIndex(id, now) : lastSeen(id)?.last ?? 0
  const end = Math.max(last, ...indexes) / entriesPerSquare, nodeEnd = last / entriesPerSquare
  const newest = Math.floor(nodeEnd - 1e-6)
  for (let age = 0; age <= Math.min(newest, width / SQUARE_WIDTH + 1); age++) {
    const square = newest - age
    const index = Math.min((square + 1) * entriesPerSquare, node.lastIndex ?? last)
    const isCommitted = index <= (node.commitIndex ?? index) || age >= 3
    ctx.fillStyle = termColor(termOf(index))
    ctx.globalAlpha = (node.role === 'unreachable' ? .3 : 1) * (isCommitted ? 1 : .4)
    // The last square's width shows how full it is.
    const filled = Math.max(1, (SQUARE_WIDTH - 2) * Math.min(1, nodeEnd - square))
    ctx.fillRect(width - (end - square) * SQUARE_WIDTH + 1, 4, filled, height - 8)
  }
}

/** Returns sentences that describe the current state, each as an emphasized start and the rest. */
function explain() {
  const leader = cluster.nodes.find(node => node.id === cluster.leader)
  const voters = cluster.nodes.filter(node => node.voter), quorum = (voters.length >> 1) + 1
  if (!leader) {
    return [
      ['There is no leader.',
        ' When a node’s election timeout expires, it requests votes for a new term.'],
      [`${quorum} of ${voters.length}`, ' votes are required. Each node votes once per term, and '
        + 'only for a candidate whose log is at least as up to date as its own.'],
    ]
  }
  const {term} = cluster
  const votes = voters.filter(node =>
    node === leader || node.votedFor === leader.id && node.term === term)
  return [
    [`Node ${leader.id} is the leader`, ` in term ${term}: ${votes.length} of `
      + `${voters.length} voted for it, and it needed ${quorum}.`],
    ['Every write', ' is appended to the leader’s log and replicated to the followers. Once '
      + `${quorum} of ${voters.length} nodes have it on disk, it is committed and acknowledged.`],
    ['If the leader fails,', ` another node will start an election in term ${term + 1}.`],
  ]
}

function updateLogRow(row, {id, role, lastIndex: last, commitIndex: committed}) {
  renderIfChanged(row.firstChild, role, () => [h('b', 'Node ' + id), h('small', roleName(role))])
  setChildren(row.lastChild, last == null ? '–' : ['index ' + formatCount(last),
    h('small', committed === last ? 'committed' : `${formatCount(last - committed)} pending`)])
}

export function raftView(signal) {
  const head = h('h1.verdict'), subtitle = h('p.sub'), explanation = h('ul.explanation')
  const logs = h('div'), scale = h('p.none')
  logAnimations = {}
  follow(signal, () => {
    renderSummary(head, subtitle)
    if (!isStale()) animate()
    updateLogScale()
    renderIfChanged(logs, cluster.nodes.map(node => node.id), () => cluster.nodes.map(({id}) =>
      h('.log', h('div'), createChart('', view => drawLogTail(view, id)), h('span'))))
    cluster.nodes.forEach((node, index) => updateLogRow(logs.children[index], node))
    const unit = entriesPerSquare > 1 ? formatCount(entriesPerSquare) + ' entries' : 'one entry'
    scale.textContent = `Each square is ${unit}, colored by term.`
    const lines = explain()
    renderIfChanged(explanation, lines, () =>
      lines.map(([start, rest]) => h('li', h('b', start), rest)))
  })
  const legend = h('.legend', ['entries', 'acknowledgment', 'heartbeat', 'vote']
    .map(kind => h('span', h('i.' + kind), kind)))
  return {elements: [head, subtitle,
    h('.card.raft', h('div', createChart('.diagram', drawCluster), legend),
      h('div', h('h2', 'Raft logs'), scale, logs, explanation)),
    cliHint('kvctl top')]}
}

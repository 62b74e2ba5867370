// The cluster status, which the node streams from /v1/live, and its recent history.

import {authorization, events, sleep} from './api.js'

export const WINDOW_MS = 60000
/** The interval between status reports. */
export const STEP_MS = 250

/** The latest status report, or null before the first one. */
export let cluster = null
export let receivedAt = 0

/**
 * One sample per report, oldest first:
 * `{at, term, nodes: {ID: {last, appended, isLeader}}, writes, reads, median, p99}`.
 */
export const ticks = []

/** The source of a `report` event after each status report. */
export const updates = new EventTarget()

/** The terms seen so far as `{term, after}`, where the term's entries follow the index `after`. */
const terms = []
/** The smallest observed difference between the local time and the node's uptime. */
let clockOffset = Infinity
let stream = null

export const isStale = () => Date.now() - receivedAt > 2000
export const lastSeen = id => ticks.findLast(tick => tick.nodes[id])?.nodes[id]
export const termOf = index => terms.findLast(term => term.after < index)?.term ?? 0

/** Returns the number of entries that the leader appended during a tick. */
export const appendedByLeader = tick =>
  Math.max(0, ...Object.values(tick.nodes).map(node => node.isLeader ? node.appended : 0))

function recordTick(tick) {
  for (const [id, node] of Object.entries(tick.nodes)) {
    node.appended = Math.max(0, node.last - (lastSeen(id) ?? node).last)
  }
  const leader = Object.values(tick.nodes).find(node => node.isLeader)
  if (leader && (terms.at(-1)?.term ?? -1) < tick.term) {
    terms.push({term: tick.term, after: terms.length ? leader.last - leader.appended : 0})
  }
  ticks.push(tick)
  while (ticks[0].at < tick.at - WINDOW_MS - 2 * STEP_MS) ticks.shift()
}

/** Merges each node's samples from the last minute into a single timeline. */
function loadHistory(nodes) {
  ticks.length = terms.length = 0
  clockOffset = Infinity
  const end = Date.now()
  for (let ago = WINDOW_MS; ago >= STEP_MS; ago -= STEP_MS) {
    const tick = {at: end - ago, term: 0, nodes: {}, writes: 0, reads: 0, median: null, p99: null}
    const isInInterval = ([age]) => age > ago - STEP_MS && age <= ago
    const isAdjacent = ([age]) => Math.abs(age - ago + STEP_MS / 2) < 1.5 * STEP_MS
    for (const node of nodes) {
      // Fall back to an adjacent sample so that timing jitter doesn't look like an outage.
      const sample = node.samples.find(isInInterval) ?? node.samples.find(isAdjacent)
      if (!sample) continue
      const [, leaderFlag, term, last, writes, reads, median, p99] = sample
      tick.nodes[node.id] = {last, isLeader: leaderFlag === 1}
      tick.term = Math.max(tick.term, term)
      if (!isInInterval(sample)) continue
      tick.writes += writes * 1000 / STEP_MS
      tick.reads += reads * 1000 / STEP_MS
      if (!writes) continue
      tick.median = Math.max(tick.median, median / 1e6)
      tick.p99 = Math.max(tick.p99, p99 / 1e6)
    }
    if (Object.keys(tick.nodes).length) recordTick(tick)
  }
}

/** Returns the time of a report by the node's uptime, because reports arrive late and in bursts. */
function reportTime(report) {
  const uptime = report.nodes.find(node => node.id === report.asked)?.up * 1000
  if (!uptime) return receivedAt
  clockOffset = Math.min(clockOffset, receivedAt - uptime)
  return uptime + clockOffset
}

function handleReport(report) {
  cluster = report
  receivedAt = Date.now()
  const {writes = 0, reads = 0, writeMedian: median, write99: p99} = report.pace ?? {}
  const nodes = {}
  for (const {id, last} of report.nodes) {
    if (last != null) nodes[id] = {last, isLeader: id === report.leader}
  }
  recordTick({at: reportTime(report), term: report.term, nodes, writes, reads, median, p99})
  updates.dispatchEvent(new Event('report'))
}

// EventSource would reconnect automatically, but it can't send an Authorization header.
async function listen(signal) {
  while (!signal.aborted) {
    try {
      const response = await fetch('/v1/live', {headers: authorization(), signal})
      for await (const {event, data} of response.ok ? events(response) : []) {
        if (event === 'past') loadHistory(JSON.parse(data))
        else if (!event) handleReport(JSON.parse(data))
      }
    } catch (error) {
      // The views report a lost connection through `isStale`.
      if (!signal.aborted && !(error instanceof TypeError)) reportError(error)
    }
    await sleep(1000)
  }
}

/** Opens or closes the status stream. */
export function setStreaming(isEnabled) {
  if (isEnabled === Boolean(stream)) return
  stream?.abort()
  stream = isEnabled ? new AbortController() : null
  if (stream) listen(stream.signal)
}

/** Calls `update` now, after each report, and while reports are missing, until `signal` aborts. */
export function follow(signal, update) {
  updates.addEventListener('report', update, {signal})
  const timer = setInterval(() => isStale() && update(), 500)
  signal.addEventListener('abort', () => clearInterval(timer))
  update()
}

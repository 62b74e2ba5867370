// The cluster status, which the node streams from /v1/live, and its recent history.

import {authorization, events, sleep} from './api.js'

export const WINDOW_MS = 60000
/** The interval between status reports. */
export const STEP_MS = 250
const MAX_EVENTS = 50

/** The latest status report, or null before the first one. */
export let cluster = null
export let receivedAt = 0

/**
 * One sample per report, oldest first:
 * `{at, term, nodes: {ID: {last, appended, isLeader}}, writes, reads, errors, median, p99}`.
 * `sampled` lists the nodes that would have a sample if they were running.
 */
export const ticks = []

/** The events of all reports so far, newest first, as `{at, message, detail}`. */
export const clusterEvents = []

/** The source of a `report` event after each status report. */
export const updates = new EventTarget()

/** The terms seen so far as `{term, after}`, where the term's entries follow the index `after`. */
const terms = []
/** The smallest observed difference between the local time and the node's uptime. */
let clockOffset = Infinity
let stream = null

export const isStale = () => Date.now() - receivedAt > 2000
/** Returns whether a node appears healthy, but its status didn't arrive in time. */
export const isLate = node => node.lastIndex == null && !node.fault
export const lastSeen = id => ticks.findLast(tick => tick.nodes[id])?.nodes[id]
/** Returns whether a node was down. A restart loses its samples, so earlier ticks can't tell. */
export const wasUnreachable = (tick, id) => !tick.nodes[id] && tick.sampled.includes(id)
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

const age = sample => sample.ageSeconds * 1000

/**
 * Returns the sample that covers the time `ago`, with its `duration` in milliseconds and the log
 * index at that time, or undefined if the node wasn't running.
 *
 * Nodes take samples at irregular times, so a tick may contain two of them or none.
 */
function resample(samples, ago) {
  const nearby = samples.filter(sample => Math.abs(age(sample) - ago) < 2 * STEP_MS)
  const before = nearby.findLast(sample => age(sample) > ago)
  const after = nearby.find(sample => age(sample) <= ago)
  if (!before || !after) return nearby.length ? {...before ?? after, duration: STEP_MS} : undefined
  const duration = age(before) - age(after), fraction = (age(before) - ago) / duration
  const lastIndex = before.lastIndex + Math.round((after.lastIndex - before.lastIndex) * fraction)
  return {...after, lastIndex, duration}
}

/** Merges each node's samples from the last minute into a single timeline. */
function loadHistory({nodes}) {
  ticks.length = terms.length = 0
  clockOffset = Infinity
  const end = Date.now()
  for (let ago = WINDOW_MS; ago >= STEP_MS; ago -= STEP_MS) {
    const tick = {at: end - ago, term: 0, nodes: {}, writes: 0, reads: 0, errors: 0}
    tick.sampled = nodes.filter(node => node.samples.some(sample => age(sample) > ago))
      .map(node => node.id)
    for (const node of nodes) {
      const sample = resample(node.samples, ago)
      if (!sample) continue
      tick.nodes[node.id] = {last: sample.lastIndex, isLeader: sample.leader}
      tick.term = Math.max(tick.term, sample.term)
      tick.writes += sample.writeCount * 1000 / sample.duration
      tick.reads += sample.readCount * 1000 / sample.duration
      tick.errors += sample.errorCount * 1000 / sample.duration
      if (!sample.writeCount) continue
      tick.median = Math.max(tick.median ?? 0, sample.writeP50Seconds)
      tick.p99 = Math.max(tick.p99 ?? 0, sample.writeP99Seconds)
    }
    if (Object.keys(tick.nodes).length) recordTick(tick)
  }
}

/** Returns the time of a report by the node's uptime, because reports arrive late and in bursts. */
function reportTime(report) {
  const uptime = report.nodes.find(node => node.id === report.responder)?.uptimeSeconds * 1000
  if (!uptime) return receivedAt
  clockOffset = Math.min(clockOffset, receivedAt - uptime)
  return uptime + clockOffset
}

/** Adds a report's events to the known ones, because a node that fails takes its events with it. */
function recordEvents(history, reportedAt) {
  const known = [...clusterEvents]
  for (const {ageSeconds, message, detail} of history) {
    const at = reportedAt - ageSeconds * 1000
    // Nodes record the same event at slightly different times, and each term has one election.
    const isSame = event =>
      event.message === message && (Math.abs(event.at - at) < 3000 || / in term /.test(message))
    const index = known.findIndex(isSame)
    if (index < 0) clusterEvents.push({at, message, detail})
    else known.splice(index, 1)
  }
  clusterEvents.sort((left, right) => right.at - left.at).splice(MAX_EVENTS)
}

function handleReport(report) {
  cluster = report
  receivedAt = Date.now()
  const {rates, term} = report, at = reportTime(report), nodes = {}
  for (const {id, lastIndex: last} of report.nodes) {
    if (last != null) nodes[id] = {last, isLeader: id === report.leader}
  }
  const sampled = report.nodes.filter(node => !isLate(node)).map(node => node.id)
  recordTick({
    at, term, nodes, sampled, writes: rates.writesPerSecond, reads: rates.readsPerSecond,
    errors: rates.errorsPerSecond, median: rates.writeP50Seconds, p99: rates.writeP99Seconds,
  })
  recordEvents(report.history, at)
  updates.dispatchEvent(new Event('report'))
}

// EventSource would reconnect automatically, but it can't send an Authorization header.
async function listen(signal) {
  while (!signal.aborted) {
    try {
      const response = await fetch('/v1/live', {headers: authorization(), signal})
      for await (const {event, data} of response.ok ? events(response) : []) {
        if (event === 'history') loadHistory(JSON.parse(data))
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

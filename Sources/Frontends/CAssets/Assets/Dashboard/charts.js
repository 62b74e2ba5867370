// Canvas charts that scroll along a shared time axis.

import {h} from './dom.js'
import {STEP_MS, WINDOW_MS, isStale, receivedAt, ticks} from './live.js'

const COLOR_NAMES = ['ink', 'faint', 'line', 'card', 'bad', 'warn', 't0', 't1', 't2', 't3']

export const reducedMotion = matchMedia('(prefers-reduced-motion: reduce)').matches

/** The style sheet's colors for the current color scheme. */
export const colors = {}
export const termColor = term => colors['t' + term % 4]

function readColors() {
  const style = getComputedStyle(document.documentElement)
  for (const name of COLOR_NAMES) colors[name] = style.getPropertyValue('--' + name).trim()
}
readColors()
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', readColors)

/**
 * Returns a canvas that is redrawn for as long as it is in the document.
 *
 * `draw` receives `{ctx, width, height, x, step}`, where `x` maps a time to a position and `step`
 * is the width of one tick.
 */
export function createChart(style, draw) {
  const canvas = h('canvas' + style)
  function frame() {
    if (!canvas.isConnected) return
    paint(canvas, draw)
    if (reducedMotion || isStale()) setTimeout(frame, STEP_MS)
    else requestAnimationFrame(frame)
  }
  requestAnimationFrame(frame)
  return canvas
}

function paint(canvas, draw) {
  const {clientWidth: width, clientHeight: height} = canvas
  const pixels = length => Math.round(length * devicePixelRatio)
  if (canvas.width !== pixels(width) || canvas.height !== pixels(height)) {
    canvas.width = pixels(width)
    canvas.height = pixels(height)
  }
  // Lag by one interval so that the latest sample scrolls in smoothly from the right edge.
  const end = (reducedMotion || isStale() ? receivedAt : Date.now()) - STEP_MS
  const ctx = canvas.getContext('2d')
  ctx.setTransform(devicePixelRatio, 0, 0, devicePixelRatio, 0, 0)
  ctx.clearRect(0, 0, width, height)
  ctx.save()
  const x = at => width - (end - at) / WINDOW_MS * width
  draw({ctx, width, height, x, step: width * STEP_MS / WINDOW_MS})
  ctx.restore()
}

/** Draws a value of each tick as a line, with gaps where the value is null. */
export function drawCurve({ctx, height, x}, value, y, color, isFilled) {
  const runs = [[]]
  for (const tick of ticks) {
    if (value(tick) != null) runs.at(-1).push([x(tick.at), y(value(tick))])
    else if (runs.at(-1).length) runs.push([])
  }
  ctx.fillStyle = ctx.strokeStyle = color
  ctx.lineWidth = 1.6
  ctx.lineJoin = ctx.lineCap = 'round'
  for (const points of runs.filter(run => run.length)) {
    const path = new Path2D()
    path.moveTo(points[0][0] - .5, points[0][1])
    for (const point of points) path.lineTo(...point)
    ctx.stroke(path)
    if (!isFilled) continue
    path.lineTo(points.at(-1)[0], height)
    path.lineTo(points[0][0], height)
    ctx.globalAlpha = .1
    ctx.fill(path)
    ctx.globalAlpha = 1
  }
}

// The client for this node's HTTP API.

import {escapeInvisible, fromJSON, percentEncode} from './bytes.js'

const REQUEST_TIMEOUT_MS = 30000

/** The bearer token, which is discarded when the tab closes. */
export const token = {
  get: () => sessionStorage.getItem('token'),
  set: value => sessionStorage.setItem('token', value),
  clear: () => sessionStorage.removeItem('token'),
}

export const authorization = () => token.get() ? {Authorization: 'Bearer ' + token.get()} : {}

/** A failed request. The status is 0 if the node didn't respond. */
export class APIError extends Error {
  constructor(status, body) {
    const detail = typeof body.detail === 'string' ? ': ' + body.detail : ''
    const sentences = [body.error + detail, body.hint].filter(Boolean)
    if (body.outcome === 'unknown') sentences.push('the change may have been applied')
    const message = sentences.map(text => text[0].toUpperCase() + text.slice(1) + '.').join(' ')
    super(escapeInvisible(message))
    this.status = status
    this.body = body
  }
}

/** Returns a rejection handler that turns the given statuses into null and rethrows the rest. */
export const ignoring = (...statuses) => error => {
  if (statuses.includes(error.status)) return null
  throw error
}

export const sleep = milliseconds => new Promise(resolve => setTimeout(resolve, milliseconds))

/** Returns the URL of a named resource. A parameter is a byte string, a number, or a Boolean. */
export function url(collection, name, parameters = {}) {
  const query = Object.entries(parameters)
    .filter(([, value]) => value != null && value !== false)
    .map(([key, value]) => value === true ? key : `${key}=${percentEncode(String(value))}`)
  // Browsers remove the path segments "." and "..", even if they are percent-encoded.
  const separator = /^\.\.?$/.test(name) ? '%2F' : '/'
  const path = name == null ? '' : separator + percentEncode(name)
  return `/v1/${collection}${path}${query.length ? '?' : ''}${query.join('&')}`
}

/** Sends a request and returns its JSON response, or throws an `APIError`. */
export async function request(method, path, {headers, body, signal, timeout} = {}) {
  const signals = [AbortSignal.timeout(timeout ?? REQUEST_TIMEOUT_MS), signal].filter(Boolean)
  let response, text
  try {
    response = await fetch(path, {
      method, body, headers: {...authorization(), ...headers}, signal: AbortSignal.any(signals),
    })
    text = await response.text()
  } catch {
    signal?.throwIfAborted()
    const outcome = method === 'GET' ? 'notExecuted' : 'unknown'
    throw new APIError(0, {error: 'the node is not responding', outcome})
  }
  if (response.ok) return JSON.parse(text)
  const isJSON = response.headers.get('Content-Type') === 'application/json'
  throw new APIError(response.status, isJSON ? JSON.parse(text) : {error: 'HTTP ' + response.status})
}

/** Sends a GET request, and waits for the user's rate limit if necessary. */
export async function get(path, options) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await request('GET', path, options)
    } catch (error) {
      if (error.status !== 429 || attempt === 5) throw error
      await sleep(500 * attempt)
    }
  }
}

/** Yields the items in `field` of each page of a list. */
export async function* listAll(collection, field, parameters, signal) {
  let after
  do {
    const page = await get(url(collection, null, {...parameters, after}), {signal})
    yield* page[field]
    after = page.next && fromJSON(page.next)
  } while (after)
}

/** Yields the server-sent events of a response as `{event, id, data}`. */
export async function* events(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
  try {
    for (let buffer = ''; ;) {
      const {done, value} = await reader.read()
      if (done) return
      const messages = (buffer + value).split('\n\n')
      buffer = messages.pop()
      for (const message of messages) {
        yield Object.fromEntries(message.split('\n').map(line => {
          const colon = line.indexOf(': ')
          return [line.slice(0, colon), line.slice(colon + 2)]
        }))
      }
    }
  } finally {
    // Canceling closes the connection. It fails only if the stream has already failed.
    reader.cancel().catch(() => {})
  }
}

/**
 * Calls `load` repeatedly while the tab is visible, until `signal` aborts.
 *
 * The interval grows with the time that a call takes, which limits the load on a large store.
 */
export async function poll(signal, load, onError) {
  while (!signal.aborted) {
    const start = performance.now()
    try {
      await load()
      await sleep(Math.max(1500, 5 * (performance.now() - start)))
    } catch (error) {
      if (!signal.aborted) onError(error)
      await sleep(1500)
    }
    while (document.hidden && !signal.aborted) await sleep(250)
  }
}

/** Returns a function that aborts the signal from its previous call and returns a new one. */
export function restartable(parent) {
  let controller
  return () => {
    controller?.abort()
    controller = new AbortController()
    return AbortSignal.any([parent, controller.signal])
  }
}

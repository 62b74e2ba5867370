// The entry point, which handles signing in, navigation, and the connection to this node.

import {request, restartable, token, url} from './api.js'
import {display, fromJSON} from './bytes.js'
import {clusterView} from './cluster.js'
import {$, button, errorNotice, h, notice, renderIfChanged, setChildren} from './dom.js'
import {formatTime} from './format.js'
import {keysView} from './keys.js'
import {leasesView, sessionsView} from './leases.js'
import {currentRoute, link} from './links.js'
import {cluster, setStreaming, updates} from './live.js'
import {locksView} from './locks.js'
import {raftView} from './raft.js'
import {canMonitor, identity, isAdmin, setIdentity} from './user.js'
import {usersView} from './users.js'

const CHECK_INTERVAL_MS = 2000
const CHECK_TIMEOUT_MS = 4000

// A view takes an abort signal and the route, and returns its `elements`. If it also returns a
// `navigate` function, it isn't recreated when the route changes within the view.
const views = [
  {name: 'Cluster', create: clusterView, isAllowed: canMonitor, needsStatus: true},
  {name: 'Raft', create: raftView, isAllowed: canMonitor, needsStatus: true},
  {name: 'Keys', create: keysView, alias: 'key'},
  {name: 'Locks', create: locksView},
  {name: 'Leases', create: leasesView},
  {name: 'Sessions', create: sessionsView, isAllowed: canMonitor},
  {name: 'Users', create: usersView, isAllowed: isAdmin},
]

const restartView = restartable(new AbortController().signal)
let current = null
let lastContact = 0
let isReachable = true
let needsToken = false

// Navigation

function route() {
  if (!identity) return
  const target = currentRoute(), allowed = views.filter(view => view.isAllowed?.() ?? true)
  const view = allowed.find(({name, alias}) => [name.toLowerCase(), alias].includes(target.view))
    ?? allowed[0]
  document.title = [target.name && display(target.name), view.name, 'Roost'].filter(Boolean)
    .join(' · ')
  setChildren($('nav'), allowed.map(({name}) =>
    h('a', {href: link(name.toLowerCase()), 'aria-current': name === view.name && 'page'}, name)))
  if (current?.view !== view || !current.navigate) {
    const signal = restartView()
    const isWaiting = view.needsStatus && !cluster
    if (isWaiting) updates.addEventListener('report', route, {once: true, signal})
    current = {view, ...isWaiting ? {elements: []} : view.create(signal, target)}
    setChildren($('main'), current.elements)
  }
  current.navigate?.(target)
  renderConnection()
}

// Signing in and out

function signOut() {
  token.clear()
  // Reloading discards everything that the user could see.
  history.replaceState(null, '', location.pathname)
  location.reload()
}

/** Returns whether the sign-in form is shown and hasn't been submitted. */
const isAwaitingToken = () => needsToken && !token.get()

function showSignIn(error) {
  // Overlapping requests can each ask for a token. Replacing the form would erase the input.
  if (isAwaitingToken()) return
  const wasRejected = Boolean(token.get())
  token.clear()
  needsToken = true
  current = null
  restartView()
  setIdentity(null)
  for (const dialog of document.querySelectorAll('dialog')) dialog.close()
  const field = h('input', {
    type: 'password', name: 'token', required: true, pattern: '\\s*[!-~]+\\s*', autocomplete: 'off',
  })
  const onsubmit = event => {
    event.preventDefault()
    token.set(field.value.trim())
    checkIdentity()
  }
  for (const id of ['nav', 'account', 'name']) setChildren($(id))
  setChildren($('main'), h('form.card.sign-in', {onsubmit}, h('h1', 'Sign in'),
    !isSecureContext ? h('p', 'Signing in requires HTTPS or a localhost connection.') : [
      error.body.detail ? errorNotice(error)
        : wasRejected && notice('failed', 'The token is invalid, has expired, or was revoked.'),
      h('label.field', h('span', 'Token'), field), h('button.button.primary', 'Sign in')],
    h('p.cli', 'An admin can create a token with:', h('br'),
      h('code', 'kvctl token create USER --label browser'))))
  field.focus()
}

/** Loads the user's permissions, which also shows whether the node is responding. */
async function checkIdentity() {
  const summarize = value => JSON.stringify([value?.authEnabled, value?.user, value?.rules])
  const sentToken = token.get()
  let hasChanged = false
  try {
    const path = url('whoami', null, {local: true})
    const response = await request('GET', path, {timeout: CHECK_TIMEOUT_MS})
    hasChanged = summarize(response) !== summarize(identity)
    setIdentity(response)
    needsToken = false
    isReachable = true
  } catch (error) {
    // A newer request or response has superseded this one.
    if (sentToken !== token.get()) return
    isReachable = error.status > 0 && error.status < 500
    if (error.status === 401) showSignIn(error)
    else if (!identity && !needsToken) setChildren($('main'), errorNotice(error))
  }
  if (isReachable) lastContact = Date.now()
  setStreaming(Boolean(identity) && canMonitor() && !document.hidden)
  if (hasChanged) {
    setChildren($('account'), identity.authEnabled && identity.user && [
      h('span', display(fromJSON(identity.user))),
      token.get() && button('Sign out', signOut, '.small')])
    current = null
    route()
  }
  renderConnection()
}

// Connection status

/** Renders links to the other members that were working when this node last responded. */
function renderOtherNodes() {
  // Without the status, the only evidence is that this node had a quorum.
  const wasWorking = id => !cluster ? identity.hasLeader
    : cluster.nodes.some(node => node.id === id && !node.fault)
  const others = identity.members.filter(({id, address}) =>
    id !== identity.node && address && wasWorking(id))
  return h('.inline', others.map(({id, address}) =>
    h('a.button', {href: `//${address}/${location.hash}`, title: address}, `Open node ${id}`)))
}

function renderBanner() {
  if (!identity) return !isReachable && needsToken && notice('failed', 'The node isn’t available.')
  if (!isReachable) {
    return notice('failed', h('span', h('b', `Node ${identity.node} is not responding.`),
      ` This page shows data from ${formatTime(lastContact)} and keeps trying to reconnect.`,
      token.get() && ' On another node, you’ll need to sign in again.'), renderOtherNodes())
  }
  return !identity.hasLeader && notice('attention',
    h('span', h('b', `Node ${identity.node} can’t reach a leader, or keep up with it.`),
      ' Its data may be out of date, and changes will fail.'))
}

function renderConnection() {
  const state = !isReachable ? 'offline' : identity ? `node ${identity.node}` : 'signed out'
  $('live').textContent = state
  $('live').className = isReachable && identity ? '' : 'off'
  $('main').classList.toggle('stale', !isReachable && Boolean(identity))
  renderIfChanged($('banner'), [state, identity, location.hash], renderBanner)
}

addEventListener('hashchange', route)
updates.addEventListener('report', () => {
  const name = cluster.clusterName ?? ''
  if ($('name').textContent !== name) $('name').textContent = name
})
// Browsers allow six connections per host, so hidden tabs must not keep their streams open.
document.addEventListener('visibilitychange', () => isAwaitingToken() || checkIdentity())
checkIdentity()
setInterval(() => isAwaitingToken() || document.hidden || checkIdentity(), CHECK_INTERVAL_MS)

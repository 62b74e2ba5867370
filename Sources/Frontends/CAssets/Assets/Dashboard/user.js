// The signed-in user's permissions. They decide only what to offer: the node checks every request.

import {fromJSON} from './bytes.js'

/** The latest response from /v1/whoami, or null before the user has signed in. */
export let identity = null
let rules = []

export function setIdentity(value) {
  identity = value
  rules = value?.rules.map(fromJSON) ?? []
}

/** Returns the prefixes of the rules that have one of the keywords. */
function prefixes(...keywords) {
  if (isAdmin()) return ['']
  return rules.flatMap(rule => {
    const keyword = rule.split(' ')[0]
    return keywords.includes(keyword) ? [rule.slice(keyword.length + 1)] : []
  })
}

export const isAdmin = () => !identity?.authEnabled || rules.includes('admin')
export const canMonitor = () => isAdmin() || rules.includes('monitor')
export const canRead = key => prefixes('read', 'write').some(prefix => key.startsWith(prefix))
export const canWrite = key => prefixes('write').some(prefix => key.startsWith(prefix))
export const canLock = name => prefixes('lock').some(prefix => name.startsWith(prefix))
export const writablePrefixes = () => prefixes('write')

/** Returns the disjoint, sorted prefixes that cover the readable keys that start with `prefix`. */
export function readablePrefixes(prefix = '') {
  if (canRead(prefix)) return [prefix]
  const all = [...new Set(prefixes('read', 'write'))].filter(each => each.startsWith(prefix)).sort()
  return all.filter(each => !all.some(other => other !== each && each.startsWith(other)))
}

/** Whether reads use the node's local state, because a linearizable read needs a leader. */
export const readsLocally = () => identity?.hasLeader === false

// The Users view, which is read-only.

import {listAll} from './api.js'
import {display, fromJSON} from './bytes.js'
import {cliHint, h, searchField} from './dom.js'
import {formatDuration} from './format.js'
import {createTable} from './table.js'
import {identity, readsLocally} from './user.js'

const text = value => display(fromJSON(value))

const chips = labels => !labels.length ? h('span.none', 'none')
  : labels.map(label => h('span.chip', {title: label}, label))

function tokenLabel({label, remainingSeconds: left}) {
  if (left == null) return text(label)
  return `${text(label)}, ${left ? formatDuration(left) + ' left' : 'expired'}`
}

export function usersView(signal) {
  const table = createTable({
    style: '.users', columns: ['User', 'Rules', 'Tokens'],
    items: signal => listAll('users', 'users', {local: readsLocally()}, signal),
    text: ({user, rules}) => [user, ...rules].map(text).join(),
    empty: 'No users.',
    cells: ({user, rules, tokens}) =>
      [h('span.name', text(user)), chips(rules.map(text)), chips(tokens.map(tokenLabel))],
  }, signal)
  return {elements: [
    h('.tools', h('h1', 'Users'), searchField('Search users', table.reload)),
    h('p.sub', identity.authEnabled
      ? 'Authentication is on. Use kvctl to change users and tokens.'
      : [h('span.attention', 'Authentication is off,'), ' so anyone who can reach a node has full '
        + 'access. To turn it on, run ', h('code', 'kvctl auth enable'), '.']),
    table.element, cliHint('kvctl user list'),
  ]}
}

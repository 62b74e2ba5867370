// The page's addresses, which have the form `#VIEW/NAME?PARAMETER=VALUE`.

import {percentDecode, percentEncode} from './bytes.js'

/** Returns the address of a view. The name and the parameters are byte strings. */
export function link(view, name, parameters = {}) {
  const query = Object.entries(parameters).filter(([, value]) => value)
    .map(([key, value]) => `${key}=${percentEncode(value)}`).join('&')
  const path = name ? '/' + percentEncode(name).replaceAll('%2f', '/') : ''
  return `#${view}${path}${query && '?' + query}`
}

export function currentRoute() {
  const [, view, name, query] = location.hash.match(/^#?([^/?]*)\/?([^?]*)\??(.*)/s)
  const parameters = query.split('&').map(pair => pair.split('=').map(percentDecode))
  return {view, name: percentDecode(name), parameters: Object.fromEntries(parameters)}
}

#!/usr/bin/env bash
# Lets the programs that people have talk TLS to a cluster: curl, openssl, etcdctl, redis-cli. One that is missing is named.
# usage: tls-clients.sh [--debug]
export ETCDCTL_API=3
source "${BASH_SOURCE[0]%/*}/with-cluster.sh" tls 17171 "$@" --tls

# has PROGRAM: whether it is there; if not, says what is left out.
has() { command -v "$1" >/dev/null || { echo "there is no $1: its part is left out"; return 1; }; }

cluster start 3 >/dev/null || fail "the cluster does not start"
ca=$ROOST_HOME/tls/tls/ca.pem
here=127.0.0.1:$port
if has curl; then
  expect '*"revision":*' curl -sS --cacert "$ca" -X PUT --data hello "https://$here/v1/keys/greeting"
  expect hello curl -sS --cacert "$ca" "https://localhost:$port/v1/keys/greeting"
  expect '*200*<title>*' curl -sSi --cacert "$ca" -H 'Accept: text/html' "https://$here/"
  expect '*certificate*' curl -sS "https://$here/"
  expect 'this node takes TLS alone: use https://' curl -sS "http://$here/livez"
fi
if has openssl; then
  talk() { openssl s_client -connect "$here" -CAfile "$ca" -verify_return_error -alpn "$1" "${@:2}"; }
  expect '*TLSv1.3*Verify return code: 0 (ok)*' talk http/1.1
  expect '*ALPN protocol: http/1.1*' talk h2,http/1.1
  expect '*ALPN protocol: h2*' talk h2
  expect '*alert protocol version*' talk h2 -tls1_2
fi
if has etcdctl; then
  ctl() { timeout 20 etcdctl --cacert "$ca" --endpoints "https://$here" "$@"; }
  expect OK ctl put greeting again
  expect $'greeting\nagain' ctl get greeting
  expect "*https://$here*" ctl member list
  expect '*is healthy*is healthy*is healthy*' ctl endpoint health --cluster
fi
if has redis-cli && redis-cli --help 2>&1 | grep -q -- --tls; then
  expect OK redis-cli --tls --cacert "$ca" -p "$port" SET greeting hello
  expect hello redis-cli --tls --cacert "$ca" -p "$port" GET greeting
  expect '*use rediss://*' redis-cli -p "$port" GET greeting
fi
printf 'tls-clients.sh: %s passed, 0 failed\n' "$passed"

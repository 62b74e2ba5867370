#!/usr/bin/env bash
# Tests TLS with curl, openssl, etcdctl, and redis-cli. Reports and skips any missing client.
export ETCDCTL_API=3 ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s
source "${BASH_SOURCE[0]%/*}/../support/with_cluster.sh" --tls

# is_installed PROGRAM: succeeds if PROGRAM is on the PATH, and prints a skip notice otherwise.
is_installed() { command -v "$1" >/dev/null || { echo "skipping $1: not installed"; return 1; }; }

port=$(port_of 1)
ca=$ROOST_HOME/tls/ca.pem
endpoint=127.0.0.1:$port
if is_installed curl; then
  expect '*"revision":*' curl -sS --cacert "$ca" -X PUT --data hello "https://$endpoint/v1/keys/greeting"
  expect hello curl -sS --cacert "$ca" "https://localhost:$port/v1/keys/greeting"
  expect '*200*<title>*' curl -sSi --cacert "$ca" -H 'Accept: text/html' "https://$endpoint/"
  expect '*certificate*' curl -sS "https://$endpoint/"
  expect '*this node requires TLS: use https://*tlsRequired*' curl -sS "http://$endpoint/livez"
fi
if is_installed openssl; then
  handshake() { openssl s_client -connect "$endpoint" -CAfile "$ca" -verify_return_error -alpn "$1" "${@:2}"; }
  expect '*TLSv1.3*Verify return code: 0 (ok)*' handshake http/1.1
  expect '*ALPN protocol: http/1.1*' handshake h2,http/1.1
  expect '*ALPN protocol: h2*' handshake h2
  expect '*Cipher is ECDHE-*-GCM-*Verify return code: 0 (ok)*' handshake h2 -tls1_2
  expect '*Cipher is ECDHE-*-CHACHA20-POLY1305*' handshake h2 -tls1_2 -cipher CHACHA20
  expect '*alert handshake failure*' handshake h2 -tls1_2 -cipher 'ALL:!AESGCM:!CHACHA20'
  expect '*alert protocol version*' handshake h2 -tls1_1 -cipher 'ALL:@SECLEVEL=0'
fi
if is_installed etcdctl; then
  ctl() { timeout 120 etcdctl --cacert "$ca" --endpoints "https://$endpoint" "$@"; }
  expect OK ctl put greeting again
  expect $'greeting\nagain' ctl get greeting
  expect "*https://$endpoint*" ctl member list
  expect '*is healthy*is healthy*is healthy*' ctl endpoint health --cluster
fi
if is_installed redis-cli && redis-cli --help 2>&1 | grep -q -- --tls; then
  expect OK redis-cli --tls --cacert "$ca" -p "$port" SET greeting hello
  expect hello redis-cli --tls --cacert "$ca" -p "$port" GET greeting
  expect '*use rediss://*' redis-cli -p "$port" GET greeting
fi
if is_installed curl && is_installed python3; then
  id=$(curl -sS --cacert "$ca" "https://$endpoint/v1/status" | grep -o '"clusterId":"[0-9a-f]*"' | cut -d '"' -f 4)
  member=${ca%/*}/hosts/all/node
  hello() { python3 "${BASH_SOURCE[0]%/*}/member_hello.py" "$port" "$id" "$ca" "$member.pem" "$member.key" "$1"; }
  expect accepted hello TLSv1_3
  expect 'wrong certificate' hello TLSv1_2
fi
printf 'tls/clients.sh: %s passed, 0 failed\n' "$passed"

#!/usr/bin/env bash
# Runs three instances of the shop with TLS until Ctrl-C, and then deletes their data.
# Needs Swift and openssl. SHOP_BIN_DIR names a directory that already has shop and kvctl.
#
# usage: run-shop.sh [FIRST-PORT]
set -euo pipefail
first=${1:-7421}
ports=("$first" $((first + 1)) $((first + 2)))
if [ -z "${SHOP_BIN_DIR:-}" ]; then
  cd -- "$(dirname -- "$0")"
  swift build --product shop
  swift build --product kvctl
  SHOP_BIN_DIR=$(swift build --show-bin-path)
fi
bin=$(cd -- "$SHOP_BIN_DIR" && pwd)
home=$(mktemp -d)
cd "$home"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$home"' EXIT
trap 'exit 0' INT TERM

cat >env.sh <<EOF
unset ROOST_CLUSTER ROOST_TOKEN_FILE
export PATH="$bin:\$PATH"
export ROOST_ENDPOINTS=127.0.0.1:${ports[0]},127.0.0.1:${ports[1]},127.0.0.1:${ports[2]}
export ROOST_TLS_CA="$home/roost-setup/ca.pem"
export ROOST_TLS_CERTIFICATE="$home/roost-setup/clients/admin.pem"
export ROOST_TLS_KEY="$home/roost-setup/clients/admin.key"
EOF
# shellcheck source=/dev/null
. ./env.sh
kvctl setup --no-save "$ROOST_ENDPOINTS" >setup.txt 2>&1 || { cat setup.txt && exit 1; }
for port in "${ports[@]}"; do
  host=127.0.0.1_$port
  shop serve v1 "roost-setup/hosts/${host%_7401}/roost.conf" "data-$port" 2>"$port.log" &
  echo "Process $! listens on port $port, and logs to $home/$port.log"
done
kvctl init --timeout 30s || { tail ./*.log && exit 1; }
cat <<EOF

The shop is running. Press Ctrl-C to stop it. In another terminal, try these, and kill an instance:
  . $home/env.sh
  shop order 1 && shop pay 1 && shop audit
  kvctl watch report
EOF
wait

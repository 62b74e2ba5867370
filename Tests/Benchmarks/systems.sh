# Starts each benchmarked system with comparable durability settings. Sourced by the other scripts.
#
# Every system except redis1 runs three nodes on loopback, with fresh data in DATA_DIR.
# `start SYSTEM` sets these variables:
#   KIND         the value for kvbench --system
#   BENCH_FLAGS  additional kvbench flags
#   ENDPOINTS    the client endpoints, leader first
#   PIDS         the server process IDs, in the same order
# Append -tls to roost, roost-etcd, or etcd to encrypt both client and peer connections.
# ROOST_BIN_DIR overrides the directory of Roost's programs.
# Docs/internals/BENCHMARKING.md explains each system's configuration.

# shellcheck disable=SC2034 # The scripts that source this file use it.
SYSTEMS="roost roost-etcd skeleton etcd34 etcd redis1 redis3 zookeeper"
INSTALL_DIR=${ROOST_PEERS:-${XDG_CACHE_HOME:-$HOME/.cache}/roost-peers}
# The system `etcd` is the first one on the PATH, except that install.sh's replaces Debian's own.
DEBIAN_ETCD=/usr/bin/etcd
ETCD_DIR=$(dirname "$(command -v etcd || echo $DEBIAN_ETCD)")
[ ! "$ETCD_DIR" -ef "${DEBIAN_ETCD%/*}" ] || ETCD_DIR=$INSTALL_DIR/etcd/usr/bin
ROOT=$(cd -- "${BASH_SOURCE[0]%/*}/../.." && pwd)
ROOST_BIN_DIR=${ROOST_BIN_DIR:-$ROOT/.build/release}
KVBENCH=$ROOST_BIN_DIR/kvbench

declare -a PID=() BENCH_FLAGS
PIDS='' ENDPOINTS='' KIND='' NODE_COUNT=3 DATA_DIR='' BASE_PORT=0 TLS_DIR=''

is_installed() {
  case ${1%-tls} in
    roost*) [ -x "$ROOST_BIN_DIR/kvd" ] ;;
    skeleton) [ -x "$INSTALL_DIR/skeleton" ] ;;
    etcd34) [ -x "$DEBIAN_ETCD" ] ;;
    etcd) [ -x "$ETCD_DIR/etcd" ] ;;
    redis*) command -v redis-server >/dev/null ;;
    zookeeper) [ -e /usr/share/java/zookeeper.jar ] && command -v java >/dev/null ;;
    *) return 1 ;;
  esac
}

# --- Processes ---

# run NODE CMD...: starts a server in the background and records its PID.
run() {
  local node=$1
  shift
  "$@" >>"$DATA_DIR/n$node.out" 2>&1 </dev/null &
  PID[node]=$!
  disown $!
}

is_port_open() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

# Picks BASE_PORT so that the 20 ports above it are free.
pick_ports() {
  local port
  while :; do
    BASE_PORT=$((20000 + RANDOM % 360 * 20))
    for ((port = BASE_PORT + 1; port <= BASE_PORT + 20; port++)); do
      if is_port_open $port; then continue 2; fi
    done
    return
  done
}

wait_for_port() {
  local attempt
  for ((attempt = 0; attempt < 500; attempt++)); do
    if is_port_open "$1"; then return; fi
    sleep 0.02
  done
  echo "timed out waiting for port $1; see the logs in $DATA_DIR" >&2
  return 1
}

endpoint() { printf '127.0.0.1:%s' $((BASE_PORT + $1)); }

# Puts the given node first in ENDPOINTS and PIDS.
set_leader() {
  local node
  ENDPOINTS=$(endpoint "$1") PIDS=${PID[$1]}
  for ((node = 1; node <= NODE_COUNT; node++)); do
    [ "$node" = "$1" ] && continue
    ENDPOINTS+=,$(endpoint "$node") PIDS+=,${PID[node]}
  done
}

probe() { "$KVBENCH" probe --system "$KIND" --endpoints "$1" --keys 1000 "${BENCH_FLAGS[@]}" >/dev/null; }

stop() {
  local pid
  for pid in "${PID[@]}"; do kill -9 "$pid" 2>/dev/null || true; done
  for pid in "${PID[@]}"; do
    while kill -0 "$pid" 2>/dev/null; do sleep 0.02; done
  done
  PID=()
}

# Creates a CA and one certificate for all nodes in TLS_DIR.
create_certificates() {
  local request=(openssl req -x509 -nodes -days 1 -newkey ec -pkeyopt ec_paramgen_curve:P-256)
  mkdir -p "$TLS_DIR"
  "${request[@]}" -subj /CN=ca -keyout "$TLS_DIR/ca.key" -out "$TLS_DIR/ca.pem"
  "${request[@]}" -subj /CN=node -keyout "$TLS_DIR/node.key" -out "$TLS_DIR/node.pem" \
    -CA "$TLS_DIR/ca.pem" -CAkey "$TLS_DIR/ca.key" -addext basicConstraints=CA:FALSE \
    -addext subjectAltName=IP:127.0.0.1 -addext extendedKeyUsage=serverAuth,clientAuth
}

# --- Systems ---

start() {
  local node
  PID=() BENCH_FLAGS=() NODE_COUNT=3 TLS_DIR=''
  pick_ports
  if [[ $1 = *-tls ]]; then
    TLS_DIR=$DATA_DIR/tls
    BENCH_FLAGS=(--tls-ca "$TLS_DIR/ca.pem")
    create_certificates 2>"$DATA_DIR/openssl.out"
    set -- "${1%-tls}"
  fi
  case $1 in
    # roost-etcd and roost-redis access Roost through its etcd and Redis APIs.
    etcd* | roost-etcd) KIND=etcd ;;
    roost-redis) KIND=redis ;;
    redis1) KIND=redis NODE_COUNT=1 ;;
    redis3) KIND=redis ;;
    *) KIND=$1 ;;
  esac
  [ "$1" != redis3 ] || BENCH_FLAGS=(--replicas 1)
  # Start node 1 last, because the skeleton's leader connects to its followers.
  for ((node = NODE_COUNT; node >= 1; node--)); do start_node "$1" "$node"; done
  wait_until_ready "$1"
}

start_node() {
  mkdir -p "$DATA_DIR/n$2"
  case $1 in
    roost*) start_roost "$@" ;;
    *) "start_$KIND" "$@" ;;
  esac
}

# Waits until the system is serving requests, then puts its leader first.
wait_until_ready() {
  local leader
  case $1 in
    # Skeleton followers treat every connection as the leader's, so clients must use only node 1.
    skeleton) set_leader 1; ENDPOINTS=$(endpoint 1); probe "$ENDPOINTS" ;;
    roost* | etcd*)
      set_leader 1
      probe "$ENDPOINTS"
      leader=$(etcd_leader "$ENDPOINTS")
      set_leader "$leader"
      ;;
    redis*) wait_for_redis; set_leader 1 ;;
    zookeeper) leader=$(zookeeper_leader); set_leader "$leader"; sleep 1 ;;
  esac
}

start_roost() {
  local peers='' n flags=(--bootstrap)
  for n in 1 2 3; do peers+=${peers:+,}$n=$(endpoint $n); done
  [ -z "$TLS_DIR" ] || flags+=(--tls-certificate "$TLS_DIR/node.pem" --tls-key "$TLS_DIR/node.key"
    --tls-ca "$TLS_DIR/ca.pem")
  run "$2" "$ROOST_BIN_DIR/kvd" --id "$2" --cluster-id be9c --peers "$peers" \
    --data-dir "$DATA_DIR/n$2/data" "${flags[@]}"
}

start_skeleton() {
  run "$2" "$INSTALL_DIR/skeleton" "$2" "$DATA_DIR" $((BASE_PORT + 1)) $((BASE_PORT + 2)) $((BASE_PORT + 3))
}

start_etcd() {
  local program=$DEBIAN_ETCD members='' n scheme=http flags=()
  [ "$1" = etcd34 ] || program=$ETCD_DIR/etcd
  if [ -n "$TLS_DIR" ]; then
    scheme=https
    # kvbench doesn't send ALPN, so gRPC needs a port that isn't shared with HTTP.
    local -x GRPC_ENFORCE_ALPN_ENABLED=false
    "$program" --help 2>&1 | grep -q listen-client-http-urls ||
      { echo "etcd-tls requires etcd 3.5.8 or later; put one on the PATH" >&2; return 1; }
    flags=(--listen-client-http-urls "https://$(endpoint $((4 + $2)))"
      --cert-file "$TLS_DIR/node.pem" --key-file "$TLS_DIR/node.key"
      --peer-cert-file "$TLS_DIR/node.pem" --peer-key-file "$TLS_DIR/node.key"
      --peer-trusted-ca-file "$TLS_DIR/ca.pem" --peer-client-cert-auth)
  fi
  for n in 1 2 3; do members+=${members:+,}n$n=$scheme://$(endpoint $((10 + n))); done
  local client_url peer_url
  client_url=$scheme://$(endpoint "$2")
  peer_url=$scheme://$(endpoint $((10 + $2)))
  run "$2" "$program" --name "n$2" --data-dir "$DATA_DIR/n$2" \
    --listen-client-urls "$client_url" --advertise-client-urls "$client_url" \
    --listen-peer-urls "$peer_url" --initial-advertise-peer-urls "$peer_url" \
    --initial-cluster "$members" --initial-cluster-state new --quota-backend-bytes 8589934592 \
    --logger zap --log-level error "${flags[@]}"
}

# etcd_leader ENDPOINTS: prints the node number of the leader of an etcd or Roost cluster.
etcd_leader() {
  local command=(etcdctl) line node=''
  [ ! -x "$ETCD_DIR/etcdctl" ] || command=("$ETCD_DIR/etcdctl")
  [ -z "$TLS_DIR" ] || command+=(--cacert "$TLS_DIR/ca.pem")
  # etcdctl prints one line per node: endpoint, ID, version, database size, is leader, and so on.
  while read -r line; do
    case $line in *', true, '*) node=${line%%,*} node=$((${node##*:} - BASE_PORT)) ;; esac
  done < <(ETCDCTL_API=3 "${command[@]}" --endpoints "$1" endpoint status)
  [ -n "$node" ] || { echo "no leader found among $1" >&2; return 1; }
  printf '%s' "$node"
}

start_redis() {
  local replica=()
  [ "$2" = 1 ] || replica=(--replicaof 127.0.0.1 $((BASE_PORT + 1)))
  run "$2" redis-server --bind 127.0.0.1 --port $((BASE_PORT + $2)) --dir "$DATA_DIR/n$2" --appendonly yes \
    --appendfsync always --save '' --auto-aof-rewrite-percentage 0 --maxclients 10000 \
    --repl-diskless-sync yes --repl-diskless-sync-delay 0 "${replica[@]}"
}

wait_for_redis() {
  local attempt
  for ((attempt = 0; attempt < 200; attempt++)); do
    [ "$(redis-cli -p $((BASE_PORT + 1)) info replication 2>/dev/null | grep -c state=online)" = $((NODE_COUNT - 1)) ] &&
      redis-cli -p $((BASE_PORT + 1)) info persistence | grep -q '^loading:0' && return
    sleep 0.1
  done
  echo "timed out waiting for the Redis replicas to come online" >&2
  return 1
}

start_zookeeper() {
  local n directory=$DATA_DIR/n$2
  mkdir -p "$directory/data"
  echo "$2" >"$directory/data/myid"
  {
    printf 'tickTime=2000\ninitLimit=30\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n'
    printf 'dataDir=%s/data\nclientPort=%s\nclientPortAddress=127.0.0.1\n' "$directory" $((BASE_PORT + $2))
    printf '4lw.commands.whitelist=*\n'
    for n in 1 2 3; do echo "server.$n=127.0.0.1:$((BASE_PORT + 4 + n)):$((BASE_PORT + 10 + n))"; done
  } >"$directory/zoo.cfg"
  run "$2" java -Xmx2g -cp /usr/share/java/zookeeper.jar -Dzookeeper.admin.enableServer=false \
    -Dzookeeper.jmx.log4j.disable=true org.apache.zookeeper.server.quorum.QuorumPeerMain "$directory/zoo.cfg"
}

zookeeper_mode() {
  exec 3<>"/dev/tcp/127.0.0.1/$1" || return
  printf srvr >&3
  timeout 2 cat <&3 | grep '^Mode'
}

zookeeper_leader() {
  local attempt node
  for ((attempt = 0; attempt < 300; attempt++)); do
    for node in 1 2 3; do
      case $( (zookeeper_mode $((BASE_PORT + node))) 2>/dev/null) in *leader) printf '%s' "$node"; return ;; esac
    done
    sleep 0.1
  done
  echo "timed out waiting for a ZooKeeper leader" >&2
  return 1
}

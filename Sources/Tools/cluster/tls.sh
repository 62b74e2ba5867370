# Creates the CA and node certificates for `start --tls`. Sourced by cluster.sh.

# Sets the flags that kvctl needs to verify node certificates, if the cluster uses TLS.
load_tls_flags() { if [ -d "$state/tls" ]; then tls_flags=(--tls-ca "$state/tls/ca.pem"); fi; }

# Creates a private CA that signs only this cluster's node certificates.
create_ca() {
  command -v openssl >/dev/null || die "--tls requires openssl, which is not on the PATH" "apt-get install openssl"
  mkdir -p "$state/tls" && chmod 700 "$state/tls" || die "can't create $state/tls"
  printf 'generating certificates:\n'
  run_openssl -days 3650 -subj '/CN=Roost authority' -keyout ca.key -out ca.pem
  load_tls_flags
}

# Creates a certificate for node $1 that is valid for loopback, unless one exists.
create_node_certificate() {
  [ -f "$state/tls/node-$1.pem" ] && return
  run_openssl -CA ca.pem -CAkey ca.key -days 365 -subj "/CN=node-$1" \
    -addext basicConstraints=critical,CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth \
    -addext subjectAltName=IP:127.0.0.1,DNS:localhost -keyout "node-$1.key" -out "node-$1.pem"
}

# Prints and runs an `openssl req` command.
run_openssl() {
  set -- openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "$@"
  local output argument line=''
  for argument in "$@"; do
    case $argument in *[!A-Za-z0-9_:.,=-]*) line+=" '$argument'" ;; *) line+=" $argument" ;; esac
  done
  printf ' %s\n' "$line"
  output=$(cd "$state/tls" && "$@" 2>&1) || die "openssl failed: $output"
}

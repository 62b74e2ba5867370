# Creates the CA and node certificates for `start --tls`. Sourced by cluster.sh.

# What kvctl must know to believe the nodes; nothing without TLS.
learn_trust() { if [ -d "$state/tls" ]; then trust=(--tls-ca "$state/tls/ca.pem"); fi; }

# Makes the cluster's own authority, which signs the certificates of its nodes and of nobody else.
found_authority() {
  command -v openssl >/dev/null || die "openssl is not on the PATH, and certificates are made with it" "apt-get install openssl"
  mkdir -p "$state/tls" && chmod 700 "$state/tls" || die "can't create $state/tls"
  printf 'certificates are made like this:\n'
  run_openssl -days 3650 -subj '/CN=Roost authority' -keyout ca.key -out ca.pem
  learn_trust
}

# Makes the certificate of node $1, which is valid for its address.
certify() {
  [ -f "$state/tls/node-$1.pem" ] && return
  run_openssl -CA ca.pem -CAkey ca.key -days 365 -subj "/CN=node-$1" \
    -addext basicConstraints=critical,CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth \
    -addext subjectAltName=IP:127.0.0.1,DNS:localhost -keyout "node-$1.key" -out "node-$1.pem"
}

# Shows the command that it runs.
run_openssl() {
  set -- openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "$@"
  local said word line=''
  for word in "$@"; do
    case $word in *[!A-Za-z0-9_:.,=-]*) line+=" '$word'" ;; *) line+=" $word" ;; esac
  done
  printf ' %s\n' "$line"
  said=$(cd "$state/tls" && "$@" 2>&1) || die "openssl fails: $said"
}

# Certificates for `start --tls`, and credentials for clusters with auth. Sourced by cluster.sh.

# Sets the flags that kvctl needs to verify node certificates, if the cluster uses TLS.
load_tls_flags() { if [ -d "$state/tls" ]; then tls_flags=(--tls-ca "$state/tls/ca.pem"); fi; }

# Creates a private CA and a loopback certificate that all nodes share, unless they exist.
create_certificates() {
  [ -f "$state/tls/setup.conf" ] && return
  "$bin/kvctl" setup --dir "$state/tls" --shared --no-save 127.0.0.1 >/dev/null 2>"$state/setup.log" ||
    { cat "$state/setup.log" >&2; die "can't generate certificates"; }
  load_tls_flags
}

config_directory() { printf '%s' "${ROOST_HOME:-${XDG_CONFIG_HOME:-${HOME:-}/.config}/roost}"; }

# Prints the path at which `kvctl auth enable` saves this cluster's admin token.
token_path() { printf '%s/tokens/%s' "$(config_directory)" "$name"; }

# Makes kvctl use this cluster's settings, whatever the environment selects for other commands.
load_credentials() {
  unset ROOST_ENDPOINTS ROOST_TLS_CA ROOST_TLS_CERTIFICATE ROOST_TLS_KEY
  # A stopped cluster can have the same addresses as this one.
  export ROOST_CLUSTER=$name
  if [ -f "$(token_path)" ]; then
    ROOST_TOKEN_FILE=$(token_path)
    export ROOST_TOKEN_FILE
  fi
  load_tls_flags
}

# The exit code of kvctl when the nodes are running but reject its credentials.
permission_denied=11

# Exits with an explanation if $1, an exit code of kvctl, means that permission was denied.
exit_if_denied() {
  (($1 == permission_denied)) || return 0
  # A node that restarts right after a change to users denies `status` to everyone until there is a
  # leader. This request waits for one instead.
  kvctl user list --timeout 2s >/dev/null 2>&1
  (($? == permission_denied)) || return 0
  local n socket='' command
  for n in $(nodes); do pid_of "$n" >/dev/null && socket=$state/n$n/data/admin.socket; done
  printf -v command '%q --endpoints %q auth enable --token-file %q' "$bin/kvctl" "unix:$socket" "$(token_path)"
  [ -f "$(token_path)" ] && printf -v command 'rm %q; %s' "$(token_path)" "$command"
  die "permission denied: cluster '$name' is running, but this script has no admin token for it" \
    "set ROOST_TOKEN_FILE, or create a token: $command" "$permission_denied"
}

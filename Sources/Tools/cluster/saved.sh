# The cluster's entry in kvctl's list of saved clusters. Sourced by cluster.sh.
#
# All of a user's checkouts share that list, and it may also have real clusters, whose settings and
# tokens must survive. These functions read it directly, because kvctl may not have been built yet.

# Prints kvctl's saved clusters that have this name if $1 is 1, or all others if it is 0.
saved_clusters() {
  awk -v name="$name" -v wanted="$1" '(($1 == "*" ? $2 : $1) == name "") == wanted' \
    "$(config_directory)/clusters" 2>/dev/null
}

# Prints the addresses that are saved under this name, one per line.
saved_addresses() { saved_clusters 1 | awk '{ print ($1 == "*" ? $3 : $2) }' | tr , '\n'; }

# Succeeds if the entry has something that this script never saves: another host, or a certificate.
is_custom_entry() {
  saved_addresses | grep -qvx '127\.0\.0\.1:[0-9]*' || [[ $(saved_clusters 1) == *' tls-certificate='* ]]
}

# Prints the path of the file with the ID of the local cluster that last saved this name. The entry
# itself can't tell two checkouts apart, because both use the same ports.
owner_path() { printf '%s/%s.owner' "$(config_directory)" "$name"; }

# Succeeds if the name is saved for a cluster other than the one that `load_cluster` has loaded.
is_name_taken() {
  [ -n "$(saved_clusters 1)" ] || return 1
  [ -n "$cluster" ] || return 0
  [ -f "$(owner_path)" ] && [ "$(<"$(owner_path)")" != "$cluster" ] && return 0
  local n
  saved_addresses | grep -qvxF "$(for n in $(seq "$(highest_node)"); do address "$n" && echo; done)"
}

# Prints a saved loopback address at which something listens, or fails if there is none. Waits up to
# 5 s for each port to close, because nodes exit shortly after their checkout is deleted.
find_running_address() {
  local address attempts
  for address in $(saved_addresses); do
    attempts=50
    while port_in_use "${address##*:}"; do
      ((attempts-- > 0)) || { printf '%s' "$address"; return 0; }
      sleep 0.1
    done
  done
  return 1
}

# Exits if another cluster has the name, unless that is a stopped local cluster without credentials,
# which its own `start` would save again.
refuse_foreign_cluster() {
  is_name_taken || return 0
  local address remedy
  if is_custom_entry; then
    remedy="run kvctl cluster remove $name"
  elif address=$(find_running_address); then
    remedy="stop that cluster, which is running at $address"
  elif [ -e "$(token_path)" ]; then
    remedy="delete its token, $(token_path), if you no longer need that cluster"
  else
    return 0
  fi
  rm -f -- "$state.lock"
  die "kvctl has a saved cluster '$name' that this script didn't create" "pass another --name, or $remedy" 2
}

# Deletes the saved cluster and its token.
forget_cluster() {
  local list
  list=$(config_directory)/clusters
  rm -f -- "$(token_path)" "$(owner_path)"
  [ -n "$(saved_clusters 1)" ] || return 0
  (umask 077 && saved_clusters 0 >"$list.$$") && mv -- "$list.$$" "$list"
}

# Deletes an entry that `refuse_foreign_cluster` has allowed to be replaced. If kvctl updated the
# entry instead, it would keep the TLS settings.
take_over_name() {
  is_name_taken || return 0
  printf "replacing a saved cluster that isn't running: %s\n" "$(saved_clusters 1 | sed 's/^[* ]*//')"
  forget_cluster
}

# Saves the cluster's current addresses under its name.
save_cluster() {
  "$bin/kvctl" cluster add "$name" "$(endpoints)" "${tls_flags[@]}" >/dev/null &&
    printf '%s\n' "$cluster" >"$(owner_path)" ||
    die "can't save cluster '$name' for kvctl" "fix the error above, or set ROOST_HOME to another directory"
}

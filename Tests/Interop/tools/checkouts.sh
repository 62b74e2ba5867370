#!/usr/bin/env bash
# Tests cluster.sh in several checkouts of one user, which share kvctl's saved clusters.
# The nodes run the release build, or the programs in ROOST_BIN_DIR.
source "${BASH_SOURCE[0]%/*}/../support/assertions.sh"
root=$(cd -- "${BASH_SOURCE[0]%/*}/../../.." && pwd)
bin=$(cd -- "${ROOST_BIN_DIR:-$root/.build/release}" && pwd) || exit
work=$(mktemp -d)
unset "${!ROOST_@}"
export ROOST_BIN_DIR=$bin ROOST_TIMEOUT=120s XDG_CONFIG_HOME=$work/config PATH=$bin:$PATH
list=$work/config/roost/clusters
token=$work/config/roost/tokens/main

clone() {
  mkdir -p "$work/$1 clone/Sources/Tools"
  cp -R "$root/Sources/Tools/cluster" "$work/$1 clone/Sources/Tools"
  cp "$root/cluster.sh" "$work/$1 clone"
}
first() { "$work/first clone/cluster.sh" "$@" --port 17701; }
second() { "$work/second clone/cluster.sh" "$@" --port 17701; }
trap '{ first clean; second clean; second clean --name other; } >/dev/null 2>&1; rm -rf -- "$work"' EXIT
clone first
clone second

# TLS works in a path with a space.
expect_code 0 '*https://*' first start 1 --tls
put_through_env() { eval "$(first env)" && kvctl put owner first; }
expect_code 0 'revision 2' put_through_env

# A running cluster keeps its name.
expect_code 2 '*--name*running at 127.0.0.1:17701' second start
expect_code 0 first kvctl get owner

# A stopped one gives it up, and the new cluster doesn't inherit its TLS settings.
expect_code 0 '*stopped*' first stop
expect_code 0 'replacing *http://*' second start 1
expect_code 0 'revision 2' kvctl put owner second

# The first checkout must not mistake the cluster on its ports for its own.
for command in start status env add 'remove 1' 'restart 1' "backup $work/backup" upgrade chaos; do
  expect_code 2 "error: *'main'*" first $command
done
expect_code 0 '*stopped*' first stop
expect_code 0 second kvctl get owner

# It gets its name and its data back once its ports are free.
expect_code 0 '*stopped*' second stop
expect_code 1 '*already exists*' first start 5
expect_code 0 '* main 127.0.0.1:17701' cat "$list"
expect_code 0 '*https://*' first start
expect_code 0 first kvctl get owner

# A cluster with another name may have taken its ports.
expect_code 0 '*stopped*' first stop
expect_code 0 '*' second start 1 --name other
for command in start status 'remove 1' 'stop leader' "backup $work/backup"; do
  expect_code 1 '*port 17701 is already in use*' first $command
done
expect_code 0 '*deleted*' second clean --name other
expect_code 0 '*' first start

# Another checkout never deletes a token.
expect_code 0 '*Saved the admin token*' kvctl auth enable
expect_code 0 '*stopped*' first stop
expect_code 2 "*delete its token, $token*" second start
expect_code 0 '*deleted*' second clean
expect_code 2 "*delete its token, $token*" second clean
expect_code 0 '*' first start
expect_code 0 first kvctl get owner
expect_code 0 '*deleted*' first clean

# A node that can't confirm a token yet is not a reason to replace the token.
expect_code 0 '*' first start 2
expect_code 0 '*Saved the admin token*' kvctl auth enable
for command in 'kill 1' 'kill 2' 'restart 1'; do expect_code 0 '*' first $command; done
expect '*node 2 is not running*' first status
expect_code 0 '*' first start

# An interrupted `remove` leaves the node's address in the list, which is still this cluster's.
expect_code 0 '*' first stop 2
rm -r "$work/first clone/.roost/main/n2"
expect_code 0 '*ROOST_ENDPOINTS=127.0.0.1:17701 *' first env
expect_code 0 '*deleted*' first clean

# Both commands work after `git clean` has deleted a cluster, whose nodes then exit by themselves.
is_port_free() { ! (exec 3<>/dev/tcp/127.0.0.1/17701); }
for command in 'start 1' clean; do
  expect_code 0 '*' first start 1
  rm -r "$work/first clone/.roost"
  eventually is_port_free
  expect_code 0 '*' first $command
done

# The user may have given the name to a real cluster, such as one behind a tunnel.
expect_code 0 '*' first start 1
expect_code 0 '*' kvctl cluster add main 127.0.0.1:1 --token-file /dev/null
expect_code 2 "*didn't create*" first start
expect_code 0 '*deleted*' first clean
expect_code 0 '* main 127.0.0.1:1' cat "$list"
expect_code 0 '' rm "$token"

# An entry that the script can't have saved stays, even if its cluster doesn't respond.
for entry in kv.invalid:1 127.0.0.1:1,kv.invalid:1 127.0.0.1.invalid:1 unix:/missing \
  '127.0.0.1:1 tls-ca=/a tls-certificate=/c tls-key=/k'; do
  echo "  main $entry" >"$list"
  for command in start clean; do expect_code 2 "*didn't create*" first $command; done
  expect_code 0 "  main $entry" cat "$list"
done

# If the cluster can't be saved, it isn't created.
echo malformed >"$list"
expect_code 1 "*can't save cluster 'main'*" first start 1
expect_code 1 "*cluster 'main' not found*" first status
printf 'checkouts.sh: %s passed, 0 failed\n' "$passed"

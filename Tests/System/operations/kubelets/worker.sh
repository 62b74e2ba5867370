#!/usr/bin/env bash
# Runs a worker node's containerd and kubelet, inside host.sh: worker.sh ADDRESS IMAGE_ARCHIVE...
#
# The current directory has the node's configuration, and receives its files.
set -euo pipefail

for path in /var/lib /var/log /run/containerd /run/netns; do
  mkdir -p "root$path"
  mount --mkdir --bind "root$path" "$path"
done
# The kubelet's mounts must propagate to the containers.
mount --make-rshared /
ip link set lo up
echo 1 >/proc/sys/net/ipv4/ip_forward

# The kubelet refuses to start without these settings, which belong to the whole machine. It gets
# files with the values that it expects instead.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=$(mktemp -p root)
  echo "${setting#*=}" >"$file"
  mount --bind "$file" "/proc/sys/${setting%=*}"
done

containerd --config containerd.toml &
# ctr fails at once if containerd has bound its socket, but isn't listening yet.
until ctr version >/dev/null 2>&1; do sleep 1; done
for archive in "${@:2}"; do
  ctr --namespace k8s.io images import "$archive"
done
kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "$1"

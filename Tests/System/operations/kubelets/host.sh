#!/usr/bin/env bash
# Runs a command as if it had a host of its own: host.sh NAME COMMAND...
#
# The command gets new cgroups, which it sees as the root, and its own mounts, processes, and host
# name. It keeps the caller's network. When it ends, its processes are killed and the cgroups are
# removed. Send signals to the whole process group. After SIGKILL, empty cgroups remain. The script
# can be nested.
set -euo pipefail

has_cgroup_v2() { [[ -e /sys/fs/cgroup/cgroup.controllers ]]; }

# Prints the directories of the cgroups below which the new ones are created.
parent_cgroups() {
  local controllers path
  if has_cgroup_v2; then
    # Only the root can both contain processes and pass its controllers on.
    echo /sys/fs/cgroup
    return
  fi
  while IFS=: read -r _ controllers path; do
    controllers=${controllers#name=}
    echo "/sys/fs/cgroup/${controllers:-unified}${path%/}"
  done </proc/self/cgroup
}

join_cgroups() {
  local group file
  for group in "${groups[@]}"; do
    mkdir "$group"
    if [[ $group == /sys/fs/cgroup/cpuset/* ]]; then
      for file in cpuset.cpus cpuset.mems; do cat "$group/../$file" >"$group/$file"; done
    fi
    echo "$BASHPID" >"$group/cgroup.procs"
  done
}

remove_cgroups() {
  local group
  for group in "${groups[@]}"; do
    # A cgroup stays busy until its killed processes have exited.
    for _ in $(seq 300); do
      [[ -d $group ]] && ! find "$group" -depth -type d -delete 2>/dev/null || break
      sleep 0.1
    done
    [[ ! -d $group ]] || echo "error: cannot remove $group" >&2
  done
}

remount_sys() {
  umount --lazy /sys
  mount -t sysfs sysfs /sys
}

mount_cgroups_v1() {
  local controllers path
  remount_sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while IFS=: read -r _ controllers _; do
    path=/sys/fs/cgroup/${controllers#name=}
    case $controllers in
      "") mount --mkdir -t cgroup2 cgroup2 /sys/fs/cgroup/unified ;;
      name=*) mount --mkdir -t cgroup -o "none,$controllers" cgroup "$path" ;;
      *) mount --mkdir -t cgroup -o "$controllers" cgroup "$path" ;;
    esac
  done </proc/self/cgroup
}

mount_cgroups_v2() {
  local controllers
  remount_sys
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
  # This isn't the real root, so it must be empty before it can pass its controllers on.
  mkdir /sys/fs/cgroup/init
  echo "$$" >/sys/fs/cgroup/init/cgroup.procs
  read -ra controllers </sys/fs/cgroup/cgroup.controllers
  echo "${controllers[@]/#/+}" >/sys/fs/cgroup/cgroup.subtree_control
}

# Makes the kernel's settings read-only, except for those that belong to a network namespace.
protect_settings() {
  mount --bind /proc/sys/net /proc/sys/net
  mount --rbind /proc/sys /proc/sys
  mount -o remount,bind,ro /proc/sys
}

# The script runs itself again after each step that creates namespaces.
case $1 in
  --mount-cgroups)
    if has_cgroup_v2; then mount_cgroups_v2; else mount_cgroups_v1; fi
    exec unshare --pid --fork --kill-child --mount-proc --propagation slave "$0" --init "${@:2}"
    ;;
  --init)
    protect_settings
    hostname "$2"
    # This shell is PID 1, and reaps the processes of stopped containers.
    "${@:3}"
    ;;
  *)
    mapfile -t groups < <(parent_cgroups)
    groups=("${groups[@]/%//roost-$1-$$}")
    trap remove_cgroups EXIT
    (
      join_cgroups
      exec unshare --cgroup --uts --ipc --mount --propagation slave "$0" --mount-cgroups "$@"
    )
    ;;
esac

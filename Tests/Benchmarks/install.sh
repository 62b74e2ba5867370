#!/usr/bin/env bash
# Installs the systems that Roost is benchmarked against, from Debian's packages.
# Requires root. Skips anything already installed and starts no services.
# `install.sh skeleton` builds only the C baseline.
set -eu
script_dir=$(cd -- "${BASH_SOURCE[0]%/*}" && pwd)
. "$script_dir/systems.sh"
mkdir -p "$INSTALL_DIR"

if [ ! -x "$INSTALL_DIR/skeleton" ] || [ "$script_dir/skeleton.c" -nt "$INSTALL_DIR/skeleton" ]; then
  case $(uname -m) in aarch64) crc_flag=-march=armv8-a+crc ;; *) crc_flag=-msse4.2 ;; esac
  cc -O2 "$crc_flag" "$script_dir/skeleton.c" -o "$INSTALL_DIR/skeleton"
fi
[ "${1:-all}" != skeleton ] || exit 0

# Prevent packages from starting their services during installation.
policy=/usr/sbin/policy-rc.d
created_policy=
if [ ! -e $policy ]; then
  printf '#!/bin/sh\nexit 101\n' >$policy
  chmod +x $policy
  created_policy=1
fi
trap '[ -z "$created_policy" ] || rm -f $policy' EXIT
apt-get update >>"$INSTALL_DIR/apt.log" 2>&1 ||
  echo "the package lists could not be updated; see $INSTALL_DIR/apt.log" >&2
for package in etcd-server etcd-client redis-server redis-tools zookeeper openjdk-17-jre-headless; do
  dpkg -s "$package" >/dev/null 2>&1 && continue
  DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "$package" >>"$INSTALL_DIR/apt.log" 2>&1 ||
    echo "$package could not be installed; see $INSTALL_DIR/apt.log" >&2
done

# Debian 12 has only etcd 3.4, so unpack Debian 13's packages without installing them.
unpack_etcd() {
  local directory=$INSTALL_DIR/etcd package
  mkdir -p "$directory/lists/partial"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]" \
    "http://deb.debian.org/debian trixie main" >"$directory/sources.list"
  local apt=(apt-get -o Dir::Etc::SourceList="$directory/sources.list" -o Dir::Etc::SourceParts=-
    -o Dir::State::Lists="$directory/lists" -o Dir::Cache="$directory" -o APT::Sandbox::User=root)
  "${apt[@]}" update || return
  for package in etcd-server etcd-client; do
    (cd "$directory" && "${apt[@]}" download "$package/trixie") || return
    dpkg-deb --extract "$directory/$package"_*.deb "$directory" || return
  done
}

if [ ! -e "$ETCD_DIR/etcd" ]; then
  unpack_etcd >>"$INSTALL_DIR/apt.log" 2>&1 ||
    echo "etcd 3.5 could not be installed; see $INSTALL_DIR/apt.log" >&2
fi
for system in $SYSTEMS; do
  if is_installed "$system"; then echo "$system: ready"; else echo "$system: not installed"; fi
done

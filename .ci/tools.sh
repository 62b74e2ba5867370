# What each stage installs. Sourced by .ci/run.
#
# The system tests find programs on the PATH or in $tools/bin, and other trees by their names in
# $tools. The versions of Python packages are in the requirements files.

# Some Swift tests are skipped if these tools are missing.
need_test_tools() { need openssl promtool:prometheus; }

need_pytest() { need_python system Tests/System/requirements.txt; }

need_linters() { need_python lint Tests/Lint/requirements.txt; }

need_default_tools() {
  need shellcheck valgrind clang nm:binutils git patchelf
  need_interop_tools
}

# The clients and servers of the system tests that have no marker.
need_interop_tools() {
  need_test_tools
  need curl git etcdctl:etcd-client redis-cli:redis-tools ps:procps less haproxy chromium
  need_unpacked nginx usr/sbin/nginx
  need_unpacked etcd-server usr/bin/etcd
  # Debian's redis-server package has only a system service and this link.
  ln -sf "$(command -v redis-check-rdb)" "$tools/bin/redis-server"
}

need_redis_tools() {
  need_interop_tools
  need_packages php-cli php-redis php-predis php-symfony-lock php-symfony-semaphore
  need_from_conda "$tools/redis-new" redis-server=8.8.0
  need_from_conda "$tools/valkey" valkey-server=9.1.0
  need_python redis-libraries
}

need_limits_tools() {
  need openssl ip:iproute2 mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs mkfs.btrfs:btrfs-progs \
    unionfs:unionfs-fuse
}

need_incident_tools() {
  need openssl tini ip:iproute2 dnsmasq:dnsmasq-base mkfs.ext4:e2fsprogs haproxy strace \
    etcdctl:etcd-client
  need_unpacked etcd-server usr/bin/etcd
  need_packages postgresql python3-etcd3
  need_python incidents
}

need_deploy_tools() {
  need git openssl ip:iproute2 pgrep:procps ssh-keygen:openssh-client dpkg-shlibdeps:dpkg-dev \
    systemd-nspawn:systemd-container mmdebstrap chromium certutil:libnss3-tools faketime clang
  install_once "$tools/debian" mmdebstrap --quiet --variant=apt bookworm "$tools/debian" \
    --include=systemd-sysv,dbus,openssh-server,openssl,curl,cron,procps,man-db,prometheus
}

need_image_tools() {
  need curl podman crun slirp4netns chromium clang
  need_image_builder
}

need_kubelet_tools() {
  need_image_builder
  need openssl mkfs.ext4:e2fsprogs runc podman iptables
  need_packages containernetworking-plugins netavark aardvark-dns
  need_unpacked etcd-server usr/bin/etcd
  need_unpacked containerd usr/bin/containerd
  need_from_conda "$tools/kubernetes" kubernetes-{server,node,client}=1.34 coredns docker-compose=5
  ln -sf "$tools"/containerd/usr/bin/* "$tools"/kubernetes/bin/{kube*,coredns,docker-compose} \
    "$tools/bin"
}

need_image_builder() {
  need ip:iproute2 dpkg-shlibdeps:dpkg-dev mmdebstrap buildah
  local base=$tools/debian-slim
  install_once "$base" mmdebstrap --quiet --variant=apt --dpkgopt='path-exclude=/usr/share/doc/*' \
    bookworm "$base/root.tar"
}

need_debian_tools() {
  need git ip:iproute2 pgrep:procps dpkg-shlibdeps:dpkg-dev mmdebstrap \
    systemd-nspawn:systemd-container
  local base=$tools/debian-trixie
  local toolchain_packages=(
    binutils binutils-gold ca-certificates g++ git libcurl4-openssl-dev libedit-dev libicu-dev
    libncurses-dev libpython3-dev libsqlite3-dev libxml2-dev pkg-config tzdata uuid-dev
  )
  # The container has no internet, so download the packages that the test installs later.
  local download='chroot "$1" apt-get install -qqy --download-only --no-install-recommends'
  install_once "$base" mmdebstrap --quiet --variant=apt --skip=cleanup/apt trixie "$base" \
    --include="${toolchain_packages[*]} passwd" \
    --customize-hook="$download curl dbus etcd-client python3-pytest redis-tools systemd-sysv"
}

# Debian 13's headers, and its OpenSSL with the libraries that it loads.
trixie=$tools/trixie
trixie_libraries=(libc6 libc6-dev linux-libc-dev libssl3t64 libzstd1 zlib1g)

need_trixie() {
  install_once "$trixie" unpack_from_suite "$trixie" trixie "$(dpkg --print-architecture)" \
    "${trixie_libraries[@]}" libssl-dev openssl
}

arm64_sdk=$tools/arm64-sdk

need_arm64_tools() {
  need openssl qemu-aarch64:qemu-user aarch64-linux-gnu-gcc:gcc-aarch64-linux-gnu
  need_packages libc6-dev-arm64-cross
  install_once "$arm64_sdk" install_arm64_sdk
}

# Only Debian unstable has a Swift runtime that is new enough. It can change on any day, so the
# arm64 stage must not gate commits.
install_arm64_sdk() {
  unpack_from_suite "$arm64_sdk" sid arm64 swiftlang libswiftlang &&
    unpack_from_suite "$arm64_sdk" trixie arm64 "${trixie_libraries[@]}" libgcc-s1 libgcc-14-dev \
      libstdc++6 &&
    Tests/Portability/arm64_sdk.sh "$arm64_sdk"
}

#!/usr/bin/env bash
# Combines the releases of several architectures, and adds one image for all of them.
# usage: .ci/merge-release.sh TAG OUTPUT_DIR INPUT_DIR...
# Each INPUT_DIR has the output of release.sh, and an image that `docker save` wrote to
# roost-VERSION-image-ARCHITECTURE.tar.gz. OUTPUT_DIR must not exist. Requires buildah.
set -euo pipefail

if (($# < 3)); then
  echo "usage: .ci/merge-release.sh TAG OUTPUT_DIR INPUT_DIR..." >&2
  exit 2
fi
name=roost-${1#v}
output_dir=$2
mkdir "$output_dir"
manifest=localhost/roost-release-$$
buildah manifest create "$manifest" >/dev/null
archive=$(mktemp)
trap 'rm "$archive"; buildah manifest rm "$manifest" >/dev/null' EXIT

for input_dir in "${@:3}"; do
  (cd "$input_dir" && sha256sum --check --strict --quiet SHA256SUMS)
  cp "$input_dir"/roost* "$output_dir"
  # Buildah 1.28 can't read a compressed archive.
  gunzip --stdout "$input_dir/$name"-image-*.tar.gz >"$archive"
  image=$(buildah pull --quiet "docker-archive:$archive")
  buildah manifest add "$manifest" "containers-storage:$image" >/dev/null
done

cd "$output_dir"
buildah manifest push --quiet --all --format oci "$manifest" "oci-archive:$name-image.oci.tar"
sha256sum roost* >SHA256SUMS

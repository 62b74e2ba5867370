#!/usr/bin/env bash
# Generates DocC archives for the public modules from a debug build, treating warnings as errors.
# The archives are discarded unless an output directory is given. Also checks the public API against
# Tests/Compatibility/Interfaces/swift.txt.
#
# usage: bash Tests/Lint/docc.sh [OUTPUT_DIRECTORY]
set -euo pipefail
cd "${BASH_SOURCE[0]%/*}/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
build=$(swift build --show-bin-path)
maps=()
for headers in "$build"/RoostC*.build/module.modulemap; do maps+=(-Xcc "-fmodule-map-file=$headers"); done
target=$(swift -print-target-info | sed -n 's/^ *"triple": "\(.*\)",$/\1/p' | head -n 1)
for module in Roost{Client,Values,Node,Recipes,Testing,Foundation,HTTP,Etcd,Redis}; do
  mkdir "$work/$module"
  swift symbolgraph-extract -module-name "$module" -I "$build/Modules" "${maps[@]}" -target "$target" \
    -minimum-access-level public -output-dir "$work/$module"
done
PYTHONPATH=Tests/System python3 -B Tests/Lint/public_api.py "$work"
for module in Roost{Client,Values,Node,Recipes,Testing}; do
  output=${1:-$work}/$module.doccarchive
  docc convert Sources/*/"${module#Roost}"/Documentation.docc \
    --additional-symbol-graph-dir "$work/$module" --fallback-display-name "$module" \
    --fallback-bundle-identifier "roost.$module" --output-path "$output" --warnings-as-errors
  pages=$(find "$output/data" -name '*.json' | wc -l)
  ((pages > 2)) || { echo "$module has no pages" >&2; exit 1; }
  echo "$module: $pages pages"
done

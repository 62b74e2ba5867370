#!/usr/bin/env bash
# Checks the files at the top level of the repository, except for dotfiles and ignored ones.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

status=0
for name in *; do
  case $name in
    CHANGELOG.md | Docs | LICENSE | Package.swift | README.md | Sources | Tests | cluster.sh) ;;
    *)
      git check-ignore --quiet -- "$name" && continue
      echo "error: $name doesn't belong at the top level; move or delete it" >&2
      status=1
      ;;
  esac
done
exit $status

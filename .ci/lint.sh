# The parts of the lint stage. Sourced by .ci/run.

lint_swift() {
  step "swift format"
  swift format lint --strict --recursive --parallel Sources Tests Package.swift
  need python3
  python3 Tests/Lint/assignments.py
}

lint_manifest() {
  step "manifest"
  need python3
  python3 Tests/Lint/manifest.py
}

lint_layout() {
  step "top level"
  need git
  Tests/Lint/top_level.sh
}

lint_python() {
  step "ruff and mypy"
  need_linters
  local bin=$tools/python-lint/bin
  "$bin/ruff" format --no-cache --check
  "$bin/ruff" check --no-cache
  "$bin/mypy" --strict --cache-dir "$tools/python-lint/cache" Sources/Clients/Python/roost
}

lint_shell() {
  step "shellcheck"
  need shellcheck
  local scripts
  mapfile -t scripts < <(find Tests Docs/Examples -name .build -prune -o -name '*.sh' -print)
  shellcheck --shell=bash --severity=warning --external-sources --check-sourced \
    --source-path=SCRIPTDIR .ci/run cluster.sh .ci/{package-deb,release,merge-release}.sh \
    .ci/debian/{postinst,prerm,postrm} "${scripts[@]}"
}

lint_workflows() {
  step "actionlint"
  if ! has actionlint && has micromamba; then
    need_from_conda "$tools/actionlint" actionlint
    local PATH=$PATH:$tools/actionlint/bin
  fi
  if has actionlint; then
    actionlint .github/workflows/*.yml
  else
    # Debian has no package. On GitHub, the workflow runs actionlint as a separate job.
    echo "warning: skipped; install actionlint or micromamba to check the workflow" >&2
  fi
}

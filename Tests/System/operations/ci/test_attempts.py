"""CI continues after a failure, and reports it wherever it happened."""

import re

from support.node_processes import ROOT
from support.programs import run

SCRIPT = """
set -euo pipefail
source .ci/support.sh
scratch=$0 logs=$0

fail_midway() {
  false
  true
}

two_parts() {
  attempt first fail_midway
  attempt second true
}

attempt before true
if has_failures; then die "a success counted as a failure"; fi
attempt stage two_parts
start_job job fail_midway
await_job job
attempt after true
has_failures || die "the failures were lost"
"""


def test_summary_lists_failures_in_nested_attempts_and_jobs(tmp_path):
    run("bash", "-c", SCRIPT, tmp_path, cwd=ROOT)
    assert re.sub(r" +\d+ s ", "", (tmp_path / "summary").read_text()).splitlines() == [
        "passed before",
        "FAILED stage: first",
        "passed stage: second",
        "FAILED stage",
        "FAILED job",
        "passed after",
    ]

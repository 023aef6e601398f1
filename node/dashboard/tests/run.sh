#!/usr/bin/env bash
# Runs the browser tests on a cluster of their own. Arguments go to pytest: `run.sh -k log`, or `run.sh -m slow` for the slow ones.
# It needs root, Chromium, and the binaries in MUSTER_BIN_DIR (default: target/debug).
set -euo pipefail
cd "$(dirname "$0")/../../.."
source .ci/verdict.bash
cd node/dashboard/tests

venv="$HOME/.cache/muster-ci/playwright"
[ -x "$venv/bin/python" ] || python3 -m venv "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check -r requirements.txt
check pytest env PYTHONDONTWRITEBYTECODE=1 "$venv/bin/pytest" -p no:cacheprovider -p kit.skips -q -rfEs -m 'not slow' "$@"
finish

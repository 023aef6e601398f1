#!/usr/bin/env bash
# Runs the browser tests on a cluster of their own. Arguments go to pytest: `run.sh -k log`, or `run.sh -m slow` for the slow ones.
# It needs root, Chromium, and the binaries in MUSTER_BIN_DIR (default: target/debug).
set -euo pipefail
cd "$(dirname "$0")"

venv="$HOME/.cache/muster-ci/playwright"
[ -x "$venv/bin/python" ] || python3 -m venv "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check -r requirements.txt
PYTHONDONTWRITEBYTECODE=1 exec "$venv/bin/pytest" -p no:cacheprovider -q -rfEs -m 'not slow' "$@"

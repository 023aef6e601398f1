#!/usr/bin/env bash
# Downloads what the examples in runtime/examples need into the tests' virtual environment, since the tests download nothing.
#
#     gallery-downloads.sh VENV [all]      without `all`, only for the quick tests
set -euo pipefail
venv=$1 all=${2:-}
examples=$(realpath "$(dirname "$0")/../../runtime/examples")

for example in fastapi flask ${all:+dbos django pandas onnx}; do
    "$venv/bin/pip" download --quiet --disable-pip-version-check --dest "$venv/wheels" -r "$examples/$example/requirements.txt"
done
[ -n "$all" ] || exit 0

"$venv/bin/pip" install --quiet --disable-pip-version-check huggingface-hub
(cd "$venv" && bin/python "$examples/onnx/download.py") || echo "the model of the example onnx cannot be downloaded"
sh "$examples/nginx/base-image.sh" >/dev/null || echo "the base image of the example nginx cannot be made"

# Debian's builds of the npm packages, so that the npm registry is not needed.
if [ ! -d "$venv/npm" ] && command -v apt-cache >/dev/null; then
    cd "$(mktemp -d)"
    # Debian's nodejs has the type definitions. The installed one may be another build.
    nodejs=$(apt-cache madison nodejs | awk '/dfsg/ { print "nodejs=" $3; exit }')
    apt-cache depends --recurse --important node-express | grep '^node-' | sort -u | xargs apt-get download -qq node-typescript "$nodejs"
    for package in *.deb; do dpkg -x "$package" .; done
    mv usr/share/nodejs "$venv/npm"
    rm -r "$PWD"
fi

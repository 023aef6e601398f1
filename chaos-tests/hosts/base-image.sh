#!/usr/bin/env bash
# Makes a tar below CACHE_DIR unless it is there, and prints its path. It stands in for the base image of the node's Dockerfile,
# and has the packages that the Dockerfile would download.
set -euo pipefail
[ $# -eq 1 ] || { echo "usage: base-image.sh CACHE_DIR" >&2; exit 2; }
here=$(dirname "$0")

dockerfile=$here/../../deploy/container/Dockerfile
suite=$(sed -n 's/^ARG BASE=debian:\(.*\)-slim$/\1/p' "$dockerfile")
packages=$(sed -n 's/^ARG PACKAGES="\(.*\)"$/\1/p' "$dockerfile")
tar=$1/base.$suite-$(date +%Y-%m)-$(cat "$0" - <<<"$packages" | sha256sum | cut -c1-8).tar
if [ ! -f "$tar" ]; then
    mkdir -p "$1"
    rm -f "$1"/base.*
    "$here/sources.sh" "$suite" | mmdebstrap --quiet --variant=essential --include="$packages" --dpkgopt=force-unsafe-io \
        --dpkgopt='path-exclude=/usr/share/'{doc,info,locale,man,zoneinfo}'/*' "$suite" "$1/base.new.tar" - >&2
    mv "$1/base.new.tar" "$tar"
fi
echo "$tar"

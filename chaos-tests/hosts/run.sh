#!/usr/bin/env bash
# Boots Debian's kernel in QEMU with cgroup v2 and systemd, installs the package, and runs the checks of checks.py.
#
#     chaos-tests/hosts/run.sh [--variants nftables,firewalld] [--checks NAME,...] [--hold]
#
# The variant nftables has a default-drop policy and Debian's systemd; firewalld has the newer systemd from backports.
# --hold keeps each guest running after its checks. It needs root on Debian for amd64, qemu-system-x86 and mmdebstrap.
# MUSTER_BIN_DIR selects built programs for the package. The engine's conformance tests are built in any case.
set -euo pipefail
cd "$(dirname "$0")/../.."
here=chaos-tests/hosts

usage() { echo "usage: $0 [--variants nftables,firewalld] [--checks NAME,...] [--hold]" >&2 && exit 2; }
variants=nftables,firewalld checks=all hold=()
while [ $# -gt 0 ]; do
    case "$1" in
        --variants) [[ ${2:-} =~ ^(nftables|firewalld)(,(nftables|firewalld))?$ ]] || usage; variants=$2 && shift 2 ;;
        --checks) [ -n "${2:-}" ] || usage; checks=$2 && shift 2 ;;
        --hold) hold=(--hold) && shift ;;
        *) usage ;;
    esac
done
[ "$(id -u)" -eq 0 ] || { echo "this needs root" >&2; exit 2; }
for tool in qemu-system-x86_64 mmdebstrap mkfs.ext4 strip ip; do
    command -v "$tool" >/dev/null || { echo "$tool is missing: apt install qemu-system-x86 mmdebstrap e2fsprogs binutils iproute2" >&2; exit 2; }
done
selects() { [[ $checks == all || ,$checks, == *,$1,* ]]; }

cache=${MUSTER_HOSTS_CACHE:-$HOME/.cache/muster-ci/hosts}
reports=${CARGO_TARGET_DIR:-target}/hosts
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$reports" "$work"/{bin,share}
cp -r "$here/guest" "$work/share/"

[ -n "${MUSTER_BIN_DIR:-}" ] || cargo build --workspace
bin=$(realpath -m "${CARGO_TARGET_DIR:-target}/debug")
for name in muster muster-node muster-adapter; do strip -o "$work/bin/$name" "${MUSTER_BIN_DIR:-$bin}/$name"; done
DPKG_DEB_COMPRESSOR_TYPE=none deploy/debian/build.sh "$work/bin" "$work/share" >/dev/null

if selects conformance; then
    tests=$(cargo test --workspace --test conformance --no-run --message-format json-render-diagnostics \
        | sed -n 's|.*"executable":"\([^"]*/conformance-[^"]*\)".*|\1|p')
    strip -o "$work/share/conformance" "$tests"
    # Any test compiles the fixture, which the guest cannot do. The tests have the paths of both binaries compiled in.
    "$work/share/conformance" --exact on_processes::gets_its_environment >/dev/null
    tar -cf "$work/share/conformance.tar" -C / "${bin#/}/sandbox-for-tests" "$(dirname "${bin#/}")/tmp/engine-fixture"
fi
if selects gallery; then
    [ -x "$cache/venv/bin/pip" ] || python3 -m venv "$cache/venv"
    chaos-tests/interop/gallery-downloads.sh "$cache/venv"
fi
for variant in ${variants//,/ }; do
    image=$("$here/image.sh" "$cache" "$([ "$variant" = firewalld ] && echo backports || echo stable)")
    ln -sfn "$image" "$work/image-$variant"
done

export PIP_NO_INDEX=1 PIP_FIND_LINKS=$cache/venv/wheels UV_OFFLINE=1 UV_NO_INDEX=1 UV_FIND_LINKS=$cache/venv/wheels
unshare --net sh -c 'ip link set lo up && exec "$@"' sh \
    python3 -Bu "$here/main.py" "$work" "$reports" "$variants" "$checks" "${hold[@]}"

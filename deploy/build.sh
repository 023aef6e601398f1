#!/usr/bin/env bash
# Builds the binaries of a release for one architecture, and prints their directory. Further arguments go to Cargo.
#
#     deploy/build.sh [x86_64|aarch64] [ARGUMENT…]
#
# The C compiler and the C library come from conda-forge. So the binaries run on older hosts than this one, and do not depend on the
# defaults of its compiler.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source .ci/tools.bash

readonly gcc=13 glibc=2.28
architecture=${1:-$(uname -m)}
case $architecture in
    x86_64) platform=linux-64 ;;
    aarch64) platform=linux-aarch64 ;;
    *) echo "build.sh: unknown architecture '$architecture': expected x86_64 or aarch64" >&2 && exit 2 ;;
esac
triple=$architecture-unknown-linux-gnu root=$cache/gcc-$gcc-glibc-$glibc-$architecture
tools=$root/bin/$architecture-conda-linux-gnu

if [ ! -x "$tools-gcc" ]; then
    command -v micromamba >/dev/null || { echo "build.sh: install micromamba, which fetches the C compiler" >&2 && exit 1; }
    micromamba create -y -q -p "$root" -c conda-forge "gcc_impl_$platform=$gcc" "sysroot_$platform=$glibc" >&2
fi
# With this file, the binaries would look for libraries in the compiler's folder.
rm -f "$root"/lib/gcc/*/*/specs

name=${triple//-/_}
env -u MUSTER_TEST_HOOKS "CARGO_TARGET_${name^^}_LINKER=$tools-gcc" "CC_$name=$tools-gcc" "AR_$name=$tools-ar" \
    cargo build --profile dist --locked --target "$triple" -p muster "${@:2}" >&2

binaries=$target/$triple/dist
needs=$(LC_ALL=C "$tools-readelf" --dynamic --version-info "$binaries"/muster{,-node,-adapter})
newest=$({ echo "$glibc" && sed -n 's/.*Name: GLIBC_\([0-9][0-9.]*\) .*/\1/p' <<<"$needs"; } | sort -V | tail -n 1)
[ "$newest" = "$glibc" ] || { echo "build.sh: the binaries need glibc $newest instead of $glibc" >&2 && exit 1; }
! grep -E 'RPATH|RUNPATH' <<<"$needs" >&2 || { echo "build.sh: the binaries name a folder of this machine" >&2 && exit 1; }
echo "$binaries"

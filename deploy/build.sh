#!/usr/bin/env bash
# Builds the binaries of a release for one architecture, and prints their directory. Further arguments go to Cargo.
#
#     deploy/build.sh [x86_64|aarch64] [ARGUMENT…]
#
# The C compiler and the C library come from conda-forge. So the binaries run on older hosts than this one, and do not depend on the
# defaults of its compiler. For this machine's architecture, a first build runs node/benches/train.py, and its profile guides the
# optimization of the second (PGO).
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source .ci/tools.bash

readonly gcc=14 glibc=2.28
architecture=${1:-$(uname -m)}
case $architecture in
    x86_64) platform=linux-64 ;;
    aarch64) platform=linux-aarch64 ;;
    *) echo "build.sh: unknown architecture '$architecture': expected x86_64 or aarch64" >&2 && exit 2 ;;
esac
triple=$architecture-unknown-linux-gnu root=$cache/gcc-$gcc-glibc-$glibc-$architecture
tools=$root/bin/$architecture-conda-linux-gnu

fetch() { # a directory, a program in it, packages
    [ ! -x "$1/bin/$2" ] || return 0
    command -v micromamba >/dev/null || { echo "build.sh: install micromamba, which fetches ${*:3}" >&2 && exit 1; }
    micromamba create -y -q -p "$1" -c conda-forge "${@:3}" >&2
}

compile() { # flags for rustc, then arguments for Cargo
    local name=${triple//-/_}
    env -u MUSTER_TEST_HOOKS -u RUSTFLAGS "CARGO_TARGET_${name^^}_LINKER=$tools-gcc" "CC_$name=$tools-gcc" "AR_$name=$tools-ar" \
        cargo --config "target.$triple.rustflags = [$1]" build --profile dist --locked --target "$triple" -p muster "${@:2}" >&2
}

# Prints the path of the profile. Training is repeated only for new binaries.
train() { # arguments for Cargo
    local llvm training=$target/training
    llvm=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    fetch "$cache/llvm-$llvm" llvm-profdata "llvm-tools=$llvm"
    # Another Cargo profile would give the functions other names. So flags turn LTO off, which would only take time here.
    compile "'-Cprofile-generate=$training/counts', '-Clto=off', '-Clinker-plugin-lto=no'" --target-dir "$training" \
        --bin muster --bin muster-node --bin muster-adapter "$@"
    local trained=$training/$triple/dist profile=$training/muster.profdata
    if [ ! -f "$profile" ] || [ -n "$(find "$trained"/muster{,-node,-adapter} -newer "$profile")" ]; then
        rm -rf "$training/counts"
        MUSTER_BIN_DIR=$trained python3 node/benches/train.py >&2
        # Without the functions that never ran, which would be optimized for size.
        "$cache/llvm-$llvm/bin/llvm-profdata" merge --sparse --output "$profile" "$training/counts"
    fi
    echo "$profile"
}

fetch "$root" "${tools##*/}-gcc" "gcc_impl_$platform=$gcc" "sysroot_$platform=$glibc"
# With this file, the binaries would look for libraries in the compiler's folder.
rm -f "$root"/lib/gcc/*/*/specs

flags=
[ "$architecture" != "$(uname -m)" ] || flags="'-Cprofile-use=$(train "${@:2}")'"
compile "$flags" "${@:2}"

binaries=$target/$triple/dist
needs=$(LC_ALL=C "$tools-readelf" --dynamic --version-info "$binaries"/muster{,-node,-adapter})
newest=$({ echo "$glibc" && sed -n 's/.*Name: GLIBC_\([0-9][0-9.]*\) .*/\1/p' <<<"$needs"; } | sort -V | tail -n 1)
[ "$newest" = "$glibc" ] || { echo "build.sh: the binaries need glibc $newest instead of $glibc" >&2 && exit 1; }
! grep -E 'RPATH|RUNPATH' <<<"$needs" >&2 || { echo "build.sh: the binaries name a folder of this machine" >&2 && exit 1; }
echo "$binaries"

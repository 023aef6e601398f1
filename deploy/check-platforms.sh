#!/usr/bin/env bash
# Type-checks the package `muster` for macOS and Windows, with warnings as errors. Nothing is linked or run, and the C code
# of dependencies is not compiled: that takes the SDKs of Apple and Microsoft.
#
# Uses the installed Rust if it has both targets, else one from conda-forge. Exits with 3 if it has neither.
# With --install, it only provides that Rust.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly targets=(aarch64-apple-darwin x86_64-pc-windows-msvc)
# The newest one for which conda-forge has the standard library of both targets. It is older than the project requires.
readonly conda_version=1.96.0
readonly conda_rust=$HOME/.cache/muster-ci/rust-$conda_version

say() { echo "check-platforms: $*" >&2; }

has_targets() { # sysroot
    local target
    for target in "${targets[@]}"; do [[ -d $1/lib/rustlib/$target/lib ]] || return 1; done
}

# Without dependencies, which are a second GCC and C library.
install_conda_rust() {
    local packages=("rust=$conda_version") target
    command -v micromamba >/dev/null || return 1
    for target in "$(uname -m)-unknown-linux-gnu" "${targets[@]}"; do packages+=("rust-std-$target=$conda_version"); done
    say "installing Rust $conda_version in $conda_rust"
    timeout 600 micromamba create -y -q --no-deps -p "$conda_rust" -c conda-forge "${packages[@]}" >/dev/null
}

if ! has_targets "$(rustc --print sysroot)"; then
    if ! has_targets "$conda_rust" && ! install_conda_rust; then
        say "cannot check for macOS and Windows: run \`rustup target add ${targets[*]}\`, or install micromamba"
        exit 3
    fi
    export PATH=$conda_rust/bin:$PATH
fi
[ "$*" != --install ] || exit 0

options=()
for target in "${targets[@]}"; do
    options+=(--target "$target")
    # Cargo does not run the build script of a native library that its configuration describes.
    for library in zstd "$(sed -n '/^name = "ring"$/{n;s/\./_/g;s/^version = "\(.*\)"$/ring_core_\1_/p}' Cargo.lock)"; do
        options+=(--config "target.$target.$library.rustc-link-lib=[]")
    done
done
# The feature turns off the C code of BLAKE3, and only a package that depends on it directly can name it.
cargo check --quiet --locked --ignore-rust-version --target-dir "${CARGO_TARGET_DIR:-target}/platforms" --config 'build.rustflags=["-Dwarnings"]' \
    "${options[@]}" -p muster -p muster-image -p muster-archive --features blake3/pure "$@"
say "type-checked for ${targets[*]}; not linked or run"

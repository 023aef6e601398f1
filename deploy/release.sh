#!/usr/bin/env bash
# Builds static release binaries with checksums and a software bill of materials: see deploy/README.md.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
readonly root

usage() {
    cat <<'USAGE'
usage: release.sh [--out DIR]

  --out DIR   where the archives go (target/dist)

Builds `muster-node`, `muster` and `muster-adapter` for x86-64 and, where its Rust target and linker are installed, for arm64. Writes
muster-VERSION-linux-ARCH.tar.gz, muster_VERSION_ARCH.deb, muster-VERSION-sbom.json (CycloneDX) and SHA256SUMS.
USAGE
}

say() { echo "release.sh: $*" >&2; }
fail() { say "$*"; exit 1; }

out=$root/target/dist
while [ $# -gt 0 ]; do
    case "$1" in
        --out) [ $# -ge 2 ] || { usage >&2; exit 2; }; out=$2 && shift 2 ;;
        -h | --help) usage && exit 0 ;;
        *) say "unknown argument $1" && usage >&2 && exit 2 ;;
    esac
done

installed() { [ -d "$(rustc --print sysroot)/lib/rustlib/$1/lib" ]; }

# The Rust target for an architecture. musl is preferred: its binaries need nothing of their host.
target_of() {
    local libc
    for libc in musl gnu; do
        installed "$1-unknown-linux-$libc" && { echo "$1-unknown-linux-$libc"; return; }
    done
    return 1
}

linker_of() { # architecture
    if [ "$(uname -m)" = "$1" ]; then echo cc; else echo "$1-linux-gnu-gcc"; fi
}

# Whether this machine can build for an architecture; says what is missing.
can_build() { # architecture, its name in the archive
    target_of "$1" >/dev/null || { say "skipped $2: run \`rustup target add $1-unknown-linux-musl\`"; return 1; }
    command -v "$(linker_of "$1")" >/dev/null || { say "skipped $2: $(linker_of "$1") is not installed"; return 1; }
}

build() { # architecture, its name in the archive
    local target linker variable folder name
    target=$(target_of "$1")
    linker=$(linker_of "$1")
    say "building for $2 ($target)"
    variable=CARGO_TARGET_$(tr 'a-z-' 'A-Z_' <<<"$target")_LINKER
    # The C compiler has the headers of glibc, so mimalloc would call `backtrace`, which musl does not have.
    (cd "$root" && env MIMALLOC_DEFINES=MI_HAS_EXECINFOH=0 "$variable=$linker" "CC_${target//-/_}=$linker" RUSTFLAGS='-C target-feature=+crt-static' \
        cargo build --profile static --locked --target "$target" -p muster)
    folder=${CARGO_TARGET_DIR:-$root/target}/$target/static
    name=muster-$version-linux-$2
    mkdir -p "$staging/$name"
    cp "$folder/muster-node" "$folder/muster" "$folder/muster-adapter" "$root/README.md" "$root/LICENSE" "$root/CHANGELOG.md" "$staging/$name/"
    cp -r "$root/docs" "$root/deploy/systemd" "$staging/$name/"
    tar -C "$staging" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$epoch" -cf - "$name" \
        | gzip -n >"$out/$name.tar.gz"
    if command -v dpkg-deb >/dev/null; then
        SOURCE_DATE_EPOCH=$epoch "$root/deploy/debian/build.sh" "$folder" "$out" "${2/x86-64/amd64}" >/dev/null
    else
        say "skipped the Debian package: dpkg-deb is not installed"
    fi
}

version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
[ -n "$version" ] || fail "Cargo.toml names no version"
# The commit's time, so that the same sources make the same archive.
epoch=$(git -C "$root" log -1 --format=%ct 2>/dev/null || date +%s)
staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT
mkdir -p "$out"
out=$(cd "$out" && pwd)
rm -f "$out"/muster-*.tar.gz "$out"/muster_*.deb "$out"/muster-*-sbom.json "$out/SHA256SUMS"

built=0
for pair in x86_64:x86-64 aarch64:arm64; do
    can_build "${pair%%:*}" "${pair##*:}" || continue
    build "${pair%%:*}" "${pair##*:}" # not in a condition, where bash ignores failures
    built=$((built + 1))
done
[ "$built" -gt 0 ] || fail "nothing was built"

command -v cargo-sbom >/dev/null || {
    say "installing cargo-sbom"
    cargo install --quiet --locked cargo-sbom
}
(cd "$root" && cargo sbom --output-format cyclone_dx_json_1_6) >"$out/muster-$version-sbom.json"
(cd "$out" && sha256sum muster[-_]* >SHA256SUMS)
say "done: $out"
cat "$out/SHA256SUMS"

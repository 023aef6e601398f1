#!/usr/bin/env bash
# Builds the archives and Debian packages of a release, with checksums and a software bill of materials: see deploy/README.md.
set -euo pipefail

usage() {
    cat <<'USAGE'
usage: release.sh [--out DIR] [--binaries DIR]

  --out DIR        where the files go (target/dist); they replace those of an earlier release
  --binaries DIR   packs these binaries for this machine's architecture, instead of building any

Builds `muster-node`, `muster` and `muster-adapter` for x86-64 and arm64, each if its Rust target is installed. Writes
muster-VERSION-linux-ARCH.tar.gz, muster_VERSION_ARCH.deb, muster-VERSION-sbom.json (CycloneDX) and SHA256SUMS.
USAGE
}

say() { echo "release.sh: $*" >&2; }
fail() { say "$*"; exit 1; }
bad_usage() { say "$*"; usage >&2; exit 2; }

out='' binaries=''
while [ $# -gt 0 ]; do
    case "$1" in
        --out) [ -n "${2:-}" ] || bad_usage "$1 needs a directory"; out=$(realpath -m -- "$2") && shift 2 ;;
        --binaries) [ -d "${2:-}" ] || bad_usage "$1 needs an existing directory"; binaries=$(realpath -- "$2") && shift 2 ;;
        -h | --help) usage && exit 0 ;;
        *) bad_usage "unknown argument $1" ;;
    esac
done

cd "$(dirname "${BASH_SOURCE[0]}")/.."
source .ci/tools.bash
out=${out:-$target/dist}
declare -rA archive_name=([x86_64]=x86-64 [aarch64]=arm64) debian_name=([x86_64]=amd64 [aarch64]=arm64)

# Whether this machine can build for an architecture; says what is missing.
can_build() { # architecture
    local triple=$1-unknown-linux-gnu
    [ -d "$(rustc --print sysroot)/lib/rustlib/$triple/lib" ] || { say "skipped $1: run \`rustup target add $triple\`"; return 1; }
}

check_version() { # a directory of binaries
    local binary reported
    for binary in "$1"/{muster,muster-node,muster-adapter}; do
        reported=$("$binary" --version) || fail "$binary does not run"
        [[ "$reported " == *" $version "* ]] || fail "$binary is \`$reported\`, but Cargo.toml has version $version"
    done
}

pack() { # architecture, a directory of binaries
    local name=muster-$version-linux-${archive_name[$1]}
    [ "$1" != "$(uname -m)" ] || check_version "$2"
    install -D -t "$staging/$name" "$2"/{muster,muster-node,muster-adapter}
    cp -r README.md LICENSE CHANGELOG.md SECURITY.md docs deploy/{systemd,monitoring} "$staging/$name/"
    # Sandboxes run the binaries as other users, so the modes must not depend on the umask.
    tar -C "$staging" --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --mtime="@$epoch" -cf - "$name" \
        | gzip -n >"$staging/dist/$name.tar.gz"
    if command -v dpkg-deb >/dev/null; then
        SOURCE_DATE_EPOCH=$epoch deploy/debian/build.sh "$2" "$staging/dist" "${debian_name[$1]}" >/dev/null
    else
        say "skipped the Debian package: dpkg-deb is not installed"
    fi
}

version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
[ -n "$version" ] || fail "Cargo.toml names no version"
# The commit's time, so that the same sources make the same archive.
epoch=$(git log -1 --format=%ct 2>/dev/null || date +%s)
staging=$(mktemp -d)
trap 'rm -rf "$staging"' EXIT
mkdir -p "$out" "$staging/dist"

# First, so that a missing tool does not waste a long build.
install_cargo_tool cargo-sbom || fail "cargo-sbom could not be installed"
cargo sbom --output-format cyclone_dx_json_1_6 >"$staging/dist/muster-$version-sbom.json"

if [ -n "$binaries" ]; then
    pack "$(uname -m)" "$binaries"
else
    for architecture in x86_64 aarch64; do
        can_build "$architecture" || continue
        say "building for $architecture"
        built=$(deploy/build.sh "$architecture")
        pack "$architecture" "$built"
    done
fi
compgen -G "$staging/dist/*.tar.gz" >/dev/null || fail "nothing was built"

(cd "$staging/dist" && sha256sum muster[-_]* >SHA256SUMS)
rm -f "$out"/muster-*-linux-*.tar.gz "$out"/muster_*.deb "$out"/muster-*-sbom.json
mv "$staging"/dist/* "$out/"
say "done: $out"
cat "$out/SHA256SUMS"

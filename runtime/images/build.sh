#!/usr/bin/env bash
# Builds functions as static binaries and container images, without a registry.
# Prints progress to stderr, and the image tags or the directory of the binaries to stdout.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(cd "$here/../.." && pwd)
readonly here root

usage() {
    cat <<'USAGE'
usage: build.sh [--engine docker|process] [--profile release|dev] [--function NAME]...
       build.sh --binary PATH --tag NAME

  --engine docker    build images muster/NAME:latest (the default)
  --engine process   build only the binaries and print their directory
  --profile          cargo profile, release by default
  --function NAME    a workspace package to build; default: alpha, beta and faulty
  --binary PATH      build an image from an existing binary, with the shared libraries that it needs
  --tag NAME         that image's name, such as example/greet:latest
USAGE
}

say() { echo "build.sh: $*" >&2; }
fail() { say "$*"; exit 1; }
bad_usage() { say "$*"; usage >&2; exit 2; }

# Builds static binaries and prints their directory. They have a `--target` of their own, because the flags
# would invalidate the other builds.
build_binaries() {
    local profile=$1 target packages=() name
    shift
    command -v cargo >/dev/null || fail "cargo not found: install Rust from https://rustup.rs"
    target=$(rustc -vV | sed -n 's/^host: //p')
    [[ $target == *-linux-* ]] || fail "functions are built for Linux; this host is $target"
    for name in "$@"; do packages+=(--package "$name"); done
    say "building $* ($profile, static, $target)"
    # Cargo uses `CARGO_TARGET_DIR` if it is set.
    (cd "$root" && RUSTFLAGS='-C target-feature=+crt-static' cargo build --profile "$profile" \
        --target "$target" "${packages[@]}" >&2) || fail "the build failed"
    local base=${CARGO_TARGET_DIR:-$root/target} folder=$profile
    [[ $base == /* ]] || base=$root/$base
    [[ $profile == dev ]] && folder=debug
    echo "$base/$target/$folder"
}

check_binary() {
    [[ -f $1 && -x $1 ]] || fail "$1 is not an executable file"
    command -v readelf >/dev/null || return 0
    readelf -h "$1" >/dev/null 2>&1 || fail "$1 is not an ELF binary"
}

# The shared libraries of a binary, with its loader. A static binary has none.
libraries() {
    local listed
    listed=$(ldd "$1" 2>/dev/null) || return 0
    [[ $listed != *"not found"* ]] || fail "$1 needs a library that this host lacks: $listed"
    sed -n 's|^[^/]*\(/.*\) (0x[0-9a-f]*)$|\1|p' <<<"$listed"
}

check_docker() {
    command -v docker >/dev/null || fail "docker not found; --engine process needs none"
    timeout 20 docker version --format '{{.Server.Version}}' >/dev/null 2>&1 \
        || fail "Docker does not respond; is it running, and may $(id -un) use it?"
}

# Builds an image that contains only the binary and its shared libraries.
build_image() (
    binary=$1 tag=$2
    check_binary "$binary"
    context=$(mktemp -d)
    trap 'rm -rf "$context" "$context.log"' EXIT
    install -D "$binary" "$context/root/function"
    libraries "$binary" | while read -r library; do install -D "$library" "$context/root$library"; done
    cp "$here/Dockerfile" "$context/Dockerfile"
    # The image has no debugger that could use debug information.
    if command -v strip >/dev/null; then strip "$context/root/function" || say "left unstripped: $tag"; fi
    # Without the buildx plugin, use the classic builder.
    if docker buildx version >/dev/null 2>&1; then
        builder=(docker buildx build --load)
    else
        export DOCKER_BUILDKIT=0
        builder=(docker build)
    fi
    if ! "${builder[@]}" --quiet --tag "$tag" "$context" >"$context.log" 2>&1; then
        cat "$context.log" >&2
        fail "cannot build the image $tag"
    fi
    echo "$tag"
)

engine=docker profile=release binary='' tag='' functions=()
while (($#)); do
    case $1 in
        --engine | --profile | --function | --binary | --tag)
            (($# > 1)) || bad_usage "$1 needs a value"
            case $1 in
                --engine) engine=$2 ;;
                --profile) profile=$2 ;;
                --function) functions+=("$2") ;;
                --binary) binary=$2 ;;
                --tag) tag=$2 ;;
            esac
            shift 2
            ;;
        -h | --help) usage; exit 0 ;;
        *) bad_usage "unknown argument: $1" ;;
    esac
done
[[ $engine == docker || $engine == process ]] || bad_usage "--engine is docker or process, not $engine"
[[ -z $binary && -z $tag || -n $binary && -n $tag ]] || bad_usage "--binary and --tag go together"

if [[ -n $binary ]]; then
    [[ $engine == docker ]] || bad_usage "--binary makes an image; a process needs none"
    check_docker
    build_image "$binary" "$tag"
    exit
fi

((${#functions[@]})) || functions=(alpha beta faulty)
if [[ $engine == process ]]; then
    build_binaries "$profile" "${functions[@]}"
    exit
fi
check_docker
directory=$(build_binaries "$profile" "${functions[@]}")
for name in "${functions[@]}"; do
    build_image "$directory/$name" "muster/$name:latest"
done

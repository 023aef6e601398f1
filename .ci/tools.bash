# Installs the tools of the checks. Their versions are pinned here and in the requirements.txt files. Debian's packages have
# the versions of the machine's release.

declare -rA pinned=(
    [actionlint]=1.7.12 [cargo-deny]=0.19.0 [cargo-nextest]=0.9.132 [cargo-sbom]=0.10.0 [mdbook]=0.5.2 [shellcheck]=0.11.0
    [docker-compose]=5.5.1 [eslint]=10.1.0 [weed]=4.18
)
readonly cache=$HOME/.cache/muster-ci
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export PATH="$cache/bin:$PATH"

# Muster's own programs for long runs. They share the compiled dependencies with the ordinary build.
build_optimized() {
    CARGO_BUILD_BUILD_DIR=$target cargo --config .cargo/optimized.toml build --quiet --workspace --target-dir "$target/optimized"
    export MUSTER_BIN_DIR=$target/optimized/debug
}

# Puts conda-forge's build of the pinned version into the PATH. Failing that, an installed version must do.
install_pinned() { # a program, and its package if that has another name
    local root=$cache/$1-${pinned[$1]}
    if [ -x "$root/bin/$1" ] || { command -v micromamba >/dev/null \
        && timeout 300 micromamba create -y -q -p "$root" -c conda-forge "${2:-$1}=${pinned[$1]}" >/dev/null; }; then
        mkdir -p "$cache/bin" && ln -sf "$root/bin/$1" "$cache/bin/$1" && hash -r
    else
        command -v "$1" >/dev/null && echo "using the installed $1, which may not be version ${pinned[$1]}" >&2
    fi
}

# conda-forge's script finds ESLint and its Node only in an activated environment.
install_eslint() {
    local root=$cache/eslint-${pinned[eslint]}
    install_pinned eslint || return
    [ -d "$root" ] || return 0
    rm "$cache/bin/eslint"
    printf '#!/bin/sh\nNODE_PATH="%s" exec "%s" "%s" "$@"\n' "$root/lib/node_modules" "$root/bin/node" \
        "$root/lib/node_modules/eslint/bin/eslint.js" >"$cache/bin/eslint"
    chmod +x "$cache/bin/eslint"
}

# Compiling a tool takes minutes, and is given up after ten.
install_cargo_tool() { # a crate
    install_pinned "$1" || timeout 600 cargo install --quiet --locked --root "$cache" "$1@${pinned[$1]}"
}

install_python() { # the name of a virtual environment in the cache, a requirements file
    [ -x "$cache/$1/bin/pip" ] || python3 -m venv "$cache/$1" || return 1
    timeout 300 "$cache/$1/bin/pip" install --quiet --disable-pip-version-check -r "$2"
}

install_packages() { # pairs of PROGRAM:PACKAGE
    local missing=() pair
    for pair; do
        command -v "${pair%%:*}" >/dev/null || missing+=("${pair##*:}")
    done
    [ ${#missing[@]} -eq 0 ] && return
    if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
        echo "cannot install ${missing[*]}: not root on a Debian system" >&2
        return 1
    fi
    # If one source is unreachable, the others may have the packages.
    timeout 120 apt-get update -qq || true
    DEBIAN_FRONTEND=noninteractive timeout 600 apt-get install -y -qq -o Acquire::Retries=3 "${missing[@]}" >/dev/null
}

install_browser() {
    install_packages chromium:chromium && install_python playwright node/dashboard/tests/requirements.txt
}

# Packages are only unpacked, because installing them would start their services. The libraries that this machine lacks are
# unpacked beside them, and a script in the PATH starts each program with those.
unpack_server() ( # a package, then its programs
    root="$cache/servers/$1" bin="$cache/bin"
    rm -rf "$root" && mkdir -p "$root" "$bin" && cd "$root" || exit 1
    # An upgrade has the installed version as its third word, in brackets.
    mapfile -t libraries < <(apt-get install --simulate --no-install-recommends "$1" |
        awk '/^Inst (lib|redis-tools)/ && !/^Inst libjs/ && $3 ~ /^[(]/ { print $2 }')
    timeout 300 apt-get download -qq -o Acquire::Retries=3 "$1" "${libraries[@]}" || exit 1
    for package in *.deb; do dpkg -x "$package" . && rm "$package" || exit 1; done
    directories=$(find "$root" -name 'lib*.so*' -printf '%h\n' | sort -u | paste -sd:)
    for program in "${@:2}"; do
        file=$(PATH="$root/usr/sbin:$root/usr/bin" type -P "$program") || exit 1
        if LD_LIBRARY_PATH=$directories ldd "$file" 2>/dev/null | grep 'not found'; then exit 1; fi
        printf '#!/bin/sh\nLD_LIBRARY_PATH="%s" exec "%s" "$@"\n' "$directories" "$file" >"$bin/$program"
        chmod +x "$bin/$program"
    done
)

# The functions below never fail: each test reports what it lacks as a skip.

unpack_servers() { # for each server, the arguments of `unpack_server` in one word
    local server words updated=
    for server; do
        read -ra words <<<"$server"
        hash "${words[@]:1}" 2>/dev/null && continue
        # Without root, the lists that the machine has must do.
        [ -n "$updated" ] || timeout 120 apt-get update -qq || true
        updated=yes
        unpack_server "${words[@]}" || echo "cannot unpack ${words[0]}" >&2
    done
}

install_for_clusters() {
    install_packages strace:strace curl:curl gcc:gcc ip:iproute2 iptables:iptables nft:nftables || true
}

install_for_tests() {
    install_cargo_tool cargo-nextest || true
    install_packages node:nodejs php:php-cli ruby:ruby mkfs.ext4:e2fsprogs faketime:faketime busybox:busybox || true
    unpack_servers "nginx nginx"
}

install_for_long_tests() {
    # Not unpacked, because the drill runs it in a sandbox, which finds programs in /usr.
    install_packages pg_ctlcluster:postgresql || true
    install_packages aws:awscli bundle:bundler composer:composer go:golang-go javac:default-jdk-headless npm:npm openssl:openssl || true
    # Installing it would register it with the kernel for all foreign binaries.
    unpack_servers "qemu-user-static qemu-aarch64-static"
    install_pinned weed seaweedfs || true
}

install_for_interop() {
    unpack_servers "pebble pebble pebble-challtestsrv" "prometheus prometheus promtool" "nginx nginx" "haproxy haproxy" "caddy caddy" \
        "mosquitto mosquitto mosquitto_passwd" "nats-server nats-server" "redis-server redis-server redis-cli" "keepalived keepalived"
    install_pinned docker-compose || true
}

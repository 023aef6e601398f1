# What .ci/run, .ci/full and the nightly script share: what checks need from the machine, and chaos runs.

source .ci/tools.bash
source .ci/verdict.bash
export CI=${CI:-true} CARGO_TERM_COLOR=never

# Installs a tool, or probes the machine. No probe asks Muster, whose defects would then look like those of the machine.
provide() { # a name
    case $1 in
        actionlint | mdbook) install_pinned "$1" ;;
        advisories) timeout 120 cargo-deny fetch db >/dev/null 2>&1 ;;
        browser) install_browser ;;
        cargo-deny) install_cargo_tool "$1" ;;
        debian) chaos-tests/hosts/sources.sh trixie >/dev/null ;;
        docker) timeout 20 docker version >/dev/null 2>&1 ;;
        eslint) install_eslint ;;
        fuse) provide root && [ -c /dev/fuse ] && (: <>/dev/fuse) ;;
        netns) unshare --net ip link >/dev/null ;;
        phpcs) install_packages phpcs:php-codesniffer ;;
        python-checks) install_python "$1" .ci/requirements.txt ;;
        qemu) install_packages qemu-system-x86_64:qemu-system-x86 mmdebstrap:mmdebstrap mkfs.ext4:e2fsprogs ip:iproute2 ;;
        root) [ "$(id -u)" -eq 0 ] ;;
        rust-targets) deploy/check-platforms.sh --install ;;
        sandbox) unshare --mount --net --pid --fork nft list tables >/dev/null ;;
        shellcheck) install_pinned "$1" || install_packages "$1:$1" ;;
        tun) provide netns && [ -c /dev/net/tun ] && (: <>/dev/net/tun) ;;
        valgrind) install_packages "$1:$1" ;;
        *) echo "nothing provides '$1'" >&2 && exit 2 ;;
    esac
}

# Debug builds on two cores recover more slowly than the documented limit of 5 s. An inconclusive run (status 3) is repeated
# with another seed. A violation is not.
chaos() { # seconds, faults, engine, further options
    local seed status
    for seed in 1 2 3; do
        status=0
        "$MUSTER_BIN_DIR/muster-chaos" --seed "$seed" --seconds "$1" --faults "$2" --engine "$3" "${@:4}" \
            --recovery-bound-ms 15000 --report "$target/chaos/ci-$3-$2-$seed" || status=$?
        [ "$status" -eq 3 ] || return "$status"
    done
    echo "three runs were inconclusive" >&2
    return 1
}

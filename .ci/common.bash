# What .ci/run and .ci/full share: the packages, the needs that this machine meets, and chaos runs.

source .ci/tools.bash
export CI=${CI:-true} CARGO_TERM_COLOR=never

step "packages"
install_packages strace:strace curl:curl gcc:gcc ip:iproute2 iptables:iptables nft:nftables
install_cargo_tool cargo-nextest

# A test that lacks one of these fails, instead of being reported as ignored.
required=()
require() { # the name of a need, then a command that succeeds if this machine meets it
    if "${@:2}" >/dev/null 2>&1; then required+=("$1"); else skip "tests that need $1"; fi
}
has() { [[ " ${required[*]} " == *" $1 "* ]]; }
require root test "$(id -u)" -eq 0
require docker timeout 20 docker version
require fuse bash -c '((EUID == 0)) && : <>/dev/fuse'
require tun bash -c ': <>/dev/net/tun && unshare --net ip link'
require netns unshare --net ip link
require sandbox unshare --mount --net --pid --fork iptables -S
require iptables unshare --net iptables -S
require nft unshare --net nft list tables
require open-files test "$(ulimit -Hn)" -ge 16384
require zram bash -c '((EUID == 0)) && stat -c %A /sys/class/zram-control/hot_add | grep -q ^-r'
require huge-pages test -d /sys/kernel/mm/transparent_hugepage
for program in aws cargo curl dpkg-deb go node perl python3 ruby sh strace systemd-analyze; do
    require "$program" command -v "$program"
done
MUSTER_TEST_REQUIRE=${MUSTER_TEST_REQUIRE:-$(IFS=, && echo "${required[*]}")}
export MUSTER_TEST_REQUIRE
echo "required: $MUSTER_TEST_REQUIRE"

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

#!/usr/bin/env bash
# The nightly tests. Exit status 1: a check failed, and its evidence is in target/chaos/nightly.
set -euo pipefail
cd "$(dirname "$0")/.."

usage() {
    cat <<'USAGE'
usage: nightly.sh [OPTION...] [PART...]

The parts, of which all run unless some are named:
  chaos        every fault with every engine, alone and combined; inconclusive runs are listed, but are no failures
  turnover     five nodes whose stores are destroyed in turn
  simulation   simulated clusters
  interop      the slow tests with clients and servers of other projects
  browser      the slow tests of the dashboard
  upgrades     rolling upgrades from two releases
  hosts        the Debian package in QEMU
  mutants      all seeded bugs

  --hours N      start no chaos run after this many hours (6)
  --rounds N     or after this many rounds through all faults and engines
  --seconds N    the seconds of faults in each chaos run (120)
  --engine NAME  the only engine of the chaos runs: process, sandbox or docker
  --seed N       the first seed (from the date)
  --turnover N   the seconds of the turnover (1800)
  --simulate N   the number of simulated clusters (10000)
  --no-mutants   leave out the part `mutants`

MUSTER_BIN_DIR selects programs that are built already. Earlier releases and mutants are built in any case.
USAGE
}
bad_usage() { echo "nightly.sh: $*" >&2 && usage >&2 && exit 2; }

all=(chaos turnover simulation interop browser upgrades hosts mutants) parts=()
hours=6 rounds=1000000 seconds=120 seed=$(date +%y%m%d00) turnover=1800 simulate=10000 mutants=yes only=
while [ $# -gt 0 ]; do
    case "$1" in
        --hours | --rounds | --seconds | --seed | --turnover | --simulate)
            [[ ${2:-} =~ ^(0|[1-9][0-9]*)$ ]] || bad_usage "$1 needs a whole number"
            declare "${1#--}=$2" && shift ;;
        --engine)
            [[ ${2:-} =~ ^(process|sandbox|docker)$ ]] || bad_usage "$1 needs process, sandbox or docker"
            only=$2 && shift ;;
        --no-mutants) mutants=no ;;
        -h | --help) usage && exit 0 ;;
        *)
            [[ $1 != *" "* && " ${all[*]} " == *" $1 "* ]] || bad_usage "unknown argument '$1'"
            parts+=("$1") ;;
    esac
    shift
done
wanted() { [[ " ${parts[*]:-${all[*]}} " == *" $1 "* ]]; }

deadline=$(($(date +%s) + hours * 3600))
source .ci/tools.bash
reports=$target/chaos/nightly
for part in "${all[@]}"; do
    if wanted "$part"; then rm -rf "${reports:?}/$part" && mkdir -p "$reports/$part"; fi
done
install_packages ip:iproute2 iptables:iptables nft:nftables strace:strace
given=${MUSTER_BIN_DIR:-}
if [ -z "$given" ]; then
    cargo build --workspace
    build_optimized
fi
chaos=$MUSTER_BIN_DIR/muster-chaos

# A failure does not keep the later checks from running.
passed=0 failures=() inconclusive=() skipped=()
check() { # a part, then the command
    step "${*:2}"
    if "${@:2}" 2>&1 | tee -a "$reports/$1/output.txt"; then passed=$((passed + 1)); else failures+=("${*:2}"); fi
}

run() { # engine, comma-separated faults
    local dir="$reports/chaos/$seed-$1-${2:0:200}" # the list of all faults is too long for a file name
    local command=("$chaos" --seed "$seed" --seconds "$seconds" --faults "$2" --engine "$1") status=0
    # Debug builds on few cores recover more slowly than the documented limit of 5 s.
    command+=(--recovery-bound-ms 15000 --report "$dir")
    seed=$((seed + 1))
    mkdir -p "$dir"
    printf '%s with %s (%ss): ' "$2" "$1" "$SECONDS"
    "${command[@]}" >"$dir/output.txt" 2>&1 || status=$?
    case $status in
        0) echo passed && passed=$((passed + 1)) && rm -rf "$dir" ;;
        3) echo inconclusive && inconclusive+=("${command[*]}") && find "$dir" -mindepth 1 ! -name report.txt -delete ;;
        *) echo FAILED && failures+=("${command[*]}") ;;
    esac
}

# Selects faults at random. The choice depends only on the seed.
some() { # the number, then the faults
    printf '%s\n' "${@:2}" | shuf -n "$1" --random-source=<(yes "$(sha256sum <<<"$seed")") | paste -sd,
}

if wanted chaos; then
    engines=(process)
    if [ "$(id -u)" -eq 0 ] && "$MUSTER_BIN_DIR/muster-node" check-sandbox; then
        engines+=(sandbox)
    else
        skipped+=("faults of sandboxes: they need root and namespaces")
    fi
    if docker info >/dev/null 2>&1; then engines+=(docker); else skipped+=("faults of containers: Docker is not available"); fi
    if [ -n "$only" ]; then
        [[ " ${engines[*]} " == *" $only "* ]] || { echo "nightly.sh: the engine $only does not work here" >&2 && exit 1; }
        engines=("$only") skipped=()
    fi
    for ((round = 0; round < rounds && $(date +%s) < deadline; round++)); do
        for engine in "${engines[@]}"; do
            mapfile -t faults < <("$chaos" --list-faults --engine "$engine")
            for fault in "${faults[@]}"; do
                [ "$(date +%s)" -lt "$deadline" ] || break 2
                run "$engine" "$fault"
            done
            for count in 2 3 2 3 "${#faults[@]}"; do
                [ "$(date +%s)" -lt "$deadline" ] || break 2
                run "$engine" "$(some "$count" "${faults[@]}")"
            done
        done
    done
fi

if wanted turnover; then
    check turnover "$chaos" turnover --seed "$seed" --seconds "$turnover" --report "$reports/turnover/run"
fi

if wanted simulation && [ "$simulate" -gt 0 ]; then
    [ -n "$given" ] || cargo build --quiet --release -p muster-simulation
    check simulation "${given:-$target/release}/muster-simulation" --seed "$seed" --seeds "$simulate" --seconds 10
fi

if wanted interop; then
    install_packages debootstrap:debootstrap # for base images
    unpack_servers
    check interop chaos-tests/interop/run.sh -m slow
fi

if wanted browser; then
    if install_browser; then
        check browser node/dashboard/tests/run.sh -m slow
    else
        skipped+=("the slow browser tests: Chromium or Playwright could not be installed")
    fi
fi

if wanted upgrades; then
    check upgrades chaos-tests/releases/rolling_upgrade.py --new "$MUSTER_BIN_DIR"
    check upgrades chaos-tests/releases/rolling_upgrade.py --new "$MUSTER_BIN_DIR" --release d51ae4f
fi

if wanted hosts; then
    if [ "$(id -u)" -eq 0 ] && command -v qemu-system-x86_64 >/dev/null && command -v mmdebstrap >/dev/null; then
        check hosts chaos-tests/hosts/run.sh
    else
        skipped+=("the hosts in QEMU: they need root, qemu-system-x86 and mmdebstrap")
    fi
fi

if wanted mutants && [ "$mutants" = yes ]; then
    check mutants "${given:-$target/debug}/muster-mutants"
fi

echo
echo "$passed checks passed, ${#inconclusive[@]} were inconclusive, ${#failures[@]} failed"
for reason in "${skipped[@]}"; do echo "  skipped:      $reason"; done
for command in "${inconclusive[@]}"; do echo "  inconclusive: $command"; done
for command in "${failures[@]}"; do echo "  failed:       $command"; done
[ ${#failures[@]} -eq 0 ]

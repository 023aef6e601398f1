#!/usr/bin/env bash
# The nightly tests. Exit status 1: a check failed or was skipped. The evidence is in target/chaos/nightly.
set -euo pipefail
cd "$(dirname "$0")/.."

usage() {
    cat <<'USAGE'
usage: nightly.sh [OPTION...] [PART...]

The parts, of which all run unless some are named:
  chaos        every fault with every engine, alone and combined; each needs one conclusive run alone
  turnover     five nodes whose stores are destroyed in turn
  simulation   simulated clusters
  interop      the slow tests with clients and servers of other projects
  browser      the slow tests of the dashboard
  upgrades     rolling upgrades from earlier releases
  hosts        the Debian package in QEMU
  mutants      all seeded bugs

  --hours N      start no chaos run after this many hours (6)
  --rounds N     or after this many rounds through all faults and engines
  --seconds N    the seconds of faults in each chaos run (120)
  --engine NAME  the only engine of the chaos runs: process, sandbox or docker
  --seed N       the first seed (from the date)
  --turnover N   the seconds of the turnover (1800)
  --simulate N   the number of simulated clusters (10000); a fiftieth as many more have tenants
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
source .ci/common.bash
reports=$target/chaos/nightly
for part in "${all[@]}"; do
    if wanted "$part"; then rm -rf "${reports:?}/$part" && mkdir -p "$reports/$part"; fi
done
install_for_clusters
given=${MUSTER_BIN_DIR:-}
if [ -z "$given" ]; then
    cargo build --workspace
    build_optimized
fi
chaos=$MUSTER_BIN_DIR/muster-chaos

logged() { # a part, then the command
    "${@:2}" 2>&1 | tee -a "$reports/$1/output.txt"
}

has_time() { [ "$(date +%s)" -lt "$deadline" ]; }

# Has the key `FAULTS with ENGINE` once such a run has passed or failed.
declare -A conclusive=()
inconclusive=()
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
        0) echo passed && rm -rf "$dir" ;;
        3) echo inconclusive && inconclusive+=("${command[*]}") && find "$dir" -mindepth 1 ! -name report.txt -delete && return ;;
        *) echo FAILED ;;
    esac
    conclusive["$2 with $1"]=yes
    record "${command[*]}" "$status"
}

# Selects faults at random. The choice depends only on the seed.
some() { # the number, then the faults
    printf '%s\n' "${@:2}" | shuf -n "$1" --random-source=<(yes "$(sha256sum <<<"$seed")") | paste -sd,
}

run_round() { # an engine
    local faults fault count
    mapfile -t faults <<<"${faults_of[$1]}"
    for fault in "${faults[@]}"; do
        for _ in 1 2 3; do
            has_time || return 0
            run "$1" "$fault"
            [ -z "${conclusive["$fault with $1"]:-}" ] || break
        done
    done
    for count in 2 3 2 3 "${#faults[@]}"; do
        has_time || return 0
        run "$1" "$(some "$count" "${faults[@]}")"
    done
}

# Each fault suits processes or containers. If it works with neither, the machine lacks something.
skip_impossible_faults() {
    local fault reason with_docker
    with_docker=$("$chaos" --list-faults --engine docker 2>/dev/null)
    while read -r fault reason; do
        grep -qxF "$fault" <<<"$with_docker" || skip "$fault" "this fault $reason"
    done < <("$chaos" --list-faults --engine process 2>&1 >/dev/null)
}

if wanted chaos; then
    engines=()
    declare -A faults_of
    for engine in ${only:-process sandbox docker}; do
        if [ "$engine" != process ] && ! provide "$engine"; then
            skip "$engine" "the chaos runs with this engine"
        elif faults_of[$engine]=$("$chaos" --list-faults --engine "$engine" 2>/dev/null | grep .); then
            engines+=("$engine")
        else
            failed+=("$chaos --list-faults --engine $engine")
        fi
    done
    [ ${#engines[@]} -eq 0 ] || skip_impossible_faults
    for ((round = 0; round < rounds && ${#engines[@]} > 0; round++)); do
        has_time || break
        for engine in "${engines[@]}"; do run_round "$engine"; done
    done
    for engine in "${engines[@]}"; do
        for fault in ${faults_of[$engine]}; do
            [ -n "${conclusive["$fault with $engine"]:-}" ] || failed+=("no conclusive run of $fault with $engine")
        done
    done
fi

if wanted turnover; then
    check "the turnover with seed $seed" \
        logged turnover "$chaos" turnover --seed "$seed" --seconds "$turnover" --report "$reports/turnover/run"
fi

if wanted simulation && [ "$simulate" -gt 0 ]; then
    [ -n "$given" ] || cargo build --quiet --release -p muster-simulation
    check "$simulate simulated clusters from seed $seed" \
        logged simulation "${given:-$target/release}/muster-simulation" --seed "$seed" --seeds "$simulate" --seconds 10
    # A seed with tenants takes much longer than the others.
    seeds=$(((simulate + 49) / 50))
    check "$seeds simulated clusters with tenants from seed $seed" \
        logged simulation "${given:-$target/release}/muster-simulation" --tenants --seed "$seed" --seeds "$seeds" --seconds 120
fi

if wanted interop; then
    install_for_interop
    # Each test reports what it lacks.
    install_packages chromium:chromium debootstrap:debootstrap go:golang-go javac:default-jdk-headless npm:npm || true
    check "the slow tests with other projects" logged interop chaos-tests/interop/run.sh -m slow
fi

if wanted browser; then
    check_with browser,netns "the slow tests of the dashboard" logged browser node/dashboard/tests/run.sh -m slow
fi

if wanted upgrades; then
    check "an upgrade from the last release" logged upgrades chaos-tests/releases/rolling_upgrade.py --new "$MUSTER_BIN_DIR"
fi

if wanted hosts; then
    check_with root,qemu "the hosts in QEMU" logged hosts chaos-tests/hosts/run.sh
fi

if wanted mutants && [ "$mutants" = yes ]; then
    check "the mutants" logged mutants "${given:-$target/debug}/muster-mutants"
fi

for command in "${inconclusive[@]}"; do echo "inconclusive: $command"; done
finish

#!/usr/bin/env bash
# The nightly tests: chaos runs with all faults, alone and combined, with new seeds; then a turnover of all stores,
# simulated clusters, rolling upgrades from two releases, the package on hosts in QEMU, and then all mutants (seeded bugs).
#
#     chaos-tests/nightly.sh [--hours H] [--rounds R] [--seconds S] [--seed N] [--turnover T] [--simulate M] [--no-mutants]
#
# H (default 6): no chaos run is started after this many hours, or after R rounds through all faults and engines. S (default 120):
# the seconds of faults in each run. N: the first seed (default: from the date). T (default 1800): the seconds of the turnover.
# M (default 10000): the number of simulated clusters. Exit status 1: an invariant was violated, a run failed, or a mutant
# survived; the evidence is kept in target/chaos/nightly. Inconclusive runs are listed, but are no failures.
set -euo pipefail
cd "$(dirname "$0")/.."

usage() {
    echo "usage: $0 [--hours H] [--rounds R] [--seconds S] [--seed N] [--turnover T] [--simulate M] [--no-mutants], with whole numbers" >&2
    exit 2
}

hours=6 rounds=1000000 seconds=120 seed=$(date +%y%m%d00) turnover_s=1800 simulate=10000 mutants=yes
while [ $# -gt 0 ]; do
    [[ $1 == --no-mutants || ${2:-} =~ ^(0|[1-9][0-9]*)$ ]] || usage
    case "$1" in
        --hours) hours=$2 && shift 2 ;;
        --rounds) rounds=$2 && shift 2 ;;
        --seconds) seconds=$2 && shift 2 ;;
        --seed) seed=$2 && shift 2 ;;
        --turnover) turnover_s=$2 && shift 2 ;;
        --simulate) simulate=$2 && shift 2 ;;
        --no-mutants) mutants=no && shift ;;
        *) usage ;;
    esac
done

deadline=$(($(date +%s) + hours * 3600))
source .ci/tools.bash
reports=$target/chaos/nightly
rm -rf "$reports"
mkdir -p "$reports"
install_packages ip:iproute2 iptables:iptables nft:nftables strace:strace
cargo build --workspace
build_optimized
chaos=$MUSTER_BIN_DIR/muster-chaos

engines=(process)
if [ "$(id -u)" -eq 0 ] && "$target/debug/muster-node" check-sandbox; then
    engines+=(sandbox)
fi
if docker info >/dev/null 2>&1; then
    engines+=(docker)
else
    echo "Docker is not available: its faults are skipped"
fi

passed=0 failures=() inconclusive=()

run() { # engine, comma-separated faults
    local dir="$reports/$seed-$1-${2:0:200}" # the list of all faults is too long for a file name
    local command=("$chaos" --seed "$seed" --seconds "$seconds" --faults "$2" --engine "$1")
    # Debug builds on few cores recover more slowly than the documented limit of 5 s.
    command+=(--recovery-bound-ms 15000 --report "$dir")
    seed=$((seed + 1))
    mkdir -p "$dir"
    if "${command[@]}" >"$dir/output.txt" 2>&1; then
        passed=$((passed + 1))
        rm -rf "$dir"
    elif head -n 1 "$dir/report.txt" 2>/dev/null | grep -q ^INCONCLUSIVE; then
        inconclusive+=("${command[*]}")
        rm -rf "$dir"
    else
        failures+=("${command[*]}")
        echo "FAILED: ${command[*]}"
    fi
}

# Selects faults at random. The choice depends only on the seed.
some() { # the number, then the faults
    local count=$1
    shift
    printf '%s\n' "$@" | shuf -n "$count" --random-source=<(yes "$seed") | paste -sd,
}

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

turnover=("$chaos" turnover --seed "$seed" --seconds "$turnover_s" --report "$reports/turnover")
if "${turnover[@]}"; then
    passed=$((passed + 1))
else
    failures+=("${turnover[*]}")
fi

simulated=yes
if [ "$simulate" -gt 0 ]; then
    cargo build --quiet --release -p muster-simulation
    "$target/release/muster-simulation" --seed "$seed" --seeds "$simulate" --seconds 10 \
        | tee "$reports/simulation.txt" || simulated=no
fi

deployed=yes
unpack_servers
chaos-tests/interop/run.sh -m slow | tee "$reports/interop.txt" || deployed=no
if install_browser; then
    node/dashboard/tests/run.sh -m slow | tee "$reports/dashboard.txt" || deployed=no
else
    echo "Chromium is not available: the slow browser tests are skipped"
fi

# The remaining checks build what they need.
unset MUSTER_BIN_DIR

upgraded=yes
chaos-tests/releases/rolling_upgrade.py 2>&1 | tee "$reports/upgrade.txt" || upgraded=no
chaos-tests/releases/rolling_upgrade.py --release d51ae4f 2>&1 | tee -a "$reports/upgrade.txt" || upgraded=no

hosted=yes
if [ "$(id -u)" -eq 0 ] && command -v qemu-system-x86_64 >/dev/null && command -v mmdebstrap >/dev/null; then
    chaos-tests/hosts/run.sh 2>&1 | tee "$reports/hosts.txt" || hosted=no
else
    hosted=skipped
fi

survivors=no
if [ "$mutants" = yes ]; then
    "$target/debug/muster-mutants" | tee "$reports/mutants.md" || survivors=yes
fi

echo
echo "$passed runs passed, ${#inconclusive[@]} were inconclusive, ${#failures[@]} failed"
for command in "${inconclusive[@]}"; do echo "  inconclusive: $command"; done
for command in "${failures[@]}"; do echo "  failed:       $command"; done
[ "$survivors" = no ] || echo "a mutant survived, or its proof fails without it: see above"
[ "$simulated" = yes ] || echo "a simulated cluster violated an invariant: see above"
[ "$deployed" = yes ] || echo "a slow interoperability or browser test failed: see above"
[ "$upgraded" = yes ] || echo "the rolling upgrade failed: see above"
[ "$hosted" != no ] || echo "a check of a host in QEMU failed: see above"
[ "$hosted" != skipped ] || echo "the hosts in QEMU were skipped: they need root, qemu-system-x86 and mmdebstrap"
[ ${#failures[@]} -eq 0 ] && [ "$deployed" = yes ] && [ "$upgraded" = yes ] && [ "$survivors" = no ] && [ "$simulated" = yes ] \
    && [ "$hosted" != no ]

# The verdict of a script that runs checks. It passes if a check has passed, none has failed, and each skip is allowed by name:
# in .ci/allowed-skips, or instead in MUSTER_ALLOW_SKIPS, separated by commas.
#
# A skip is a line `NAME: TEXT` in the file MUSTER_SKIPS_FILE. Child processes add to it, and the outermost script judges it.

passed=0 failed=() own_skips_file=
allowed_skips=${MUSTER_ALLOW_SKIPS-$(awk '/^[^# ]/ { print $1 }' .ci/allowed-skips | paste -sd,)}
if [ -z "${MUSTER_SKIPS_FILE:-}" ]; then
    own_skips_file=$(mktemp)
    export MUSTER_SKIPS_FILE=$own_skips_file
fi
trap 'kill $(jobs -pr) 2>/dev/null || true; rm -f "$own_skips_file"' EXIT

step() { printf '\n== %s (%ss)\n' "$1" "$SECONDS"; }

skip() { # the name of what is missing, what was not checked
    echo "$1: $2" >>"$MUSTER_SKIPS_FILE"
}

record() { # a title, an exit code
    if [ "$2" -eq 0 ]; then passed=$((passed + 1)); else failed+=("$1"); fi
}

# A failure does not keep later checks from running. Do not call it in a condition, where bash turns `set -e` off.
check() { # a title, then the command
    step "$1"
    set +e
    (
        set -e
        "${@:2}"
    )
    record "$1" $?
    set -e
}

# Skips the check unless `provide NAME` succeeds for each name.
check_with() { # names separated by commas, a title, then the command
    local name
    for name in ${1//,/ }; do
        provide "$name" || { skip "$name" "$2" && return; }
    done
    check "${@:2}"
}

# Lists the skips and the failures, and exits with 1 unless the script has passed.
finish() {
    local skipped=0 refused=() count name text label
    echo
    while read -r count name text; do
        name=${name%:} label="skipped, allowed" skipped=$((skipped + count))
        [[ ,$allowed_skips, == *,"$name",* ]] || label="SKIPPED, NOT ALLOWED" refused+=("$name")
        [ "$count" -eq 1 ] || text+=" ($count times)"
        echo "$label: $name: $text"
    done < <(sort "${own_skips_file:-/dev/null}" | uniq -c)
    if [ ${#refused[@]} -gt 0 ]; then
        echo "Provide what is missing, or set MUSTER_ALLOW_SKIPS=$(cut -d: -f1 "$own_skips_file" | sort -u | paste -sd,)"
    fi
    [ $((passed + ${#failed[@]})) -gt 0 ] || failed+=("nothing was checked")
    for text in "${failed[@]}"; do echo "FAILED: $text"; done
    echo "checks: $passed passed, ${#failed[@]} failed, $skipped skipped"
    [ $((${#failed[@]} + ${#refused[@]})) -eq 0 ] || exit 1
}

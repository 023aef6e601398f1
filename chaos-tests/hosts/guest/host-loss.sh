#!/bin/sh
# The host of a volume is lost with its disk, in a local cluster.
set -eu

export PATH="/mnt/bin:$PATH" MUSTER_LOCAL_DIR=/root/three
# An emulated processor is slow.
printf '[raft]\nheartbeat_ms = 500\nelection_min_ms = 2000\nelection_max_ms = 3000\n[controller]\ndown_after_ms = 10000\n' >patient.toml
trap 'muster dev wipe' EXIT
muster dev up --empty --engine sandbox --port-base 18000 --config patient.toml
# shellcheck disable=SC1091 # the cluster has just written it
. "$MUSTER_LOCAL_DIR/env"

cp -r /mnt/guest/keeper lost
muster up lost
muster invoke keeper -d 'echo acknowledged >data/note'
host() { muster volume list keeper/data -o json | python3 -c 'import json, sys; print(json.load(sys.stdin)["node"])'; }
lost=$(host)

muster dev kill "$lost"
for pid in $(pgrep -x muster-volumes); do
    case $(readlink "/proc/$pid/cwd") in "$MUSTER_LOCAL_DIR/node$lost/"*) kill -KILL "$pid" ;; esac
done
rm -r "$MUSTER_LOCAL_DIR/node$lost/volumes"

until note=$(muster invoke keeper -d 'cat data/note'); do sleep 1; done
test "$note" = acknowledged
test "$(host)" != "$lost"

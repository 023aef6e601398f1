#!/bin/sh
# Makes an image of Debian with its nginx package, unless it exists. It needs no image registry.
set -eu
docker image inspect example-debian-nginx >/dev/null 2>&1 && exit
root=$(mktemp -d)
trap 'rm -rf --one-file-system "$root"' EXIT
debootstrap --variant=minbase --include=nginx-light stable "$root"
rm "$root"/var/cache/apt/archives/*.deb
tar -C "$root" -c . | docker import - example-debian-nginx

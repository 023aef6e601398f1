#!/usr/bin/env bash
# Makes the Debian package from built binaries, and prints its path.
set -euo pipefail
[ $# -ge 2 ] || { echo "usage: build.sh BINARY_DIR OUTPUT_DIR [ARCHITECTURE]" >&2; exit 2; }

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$here/../..
version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
architecture=${3:-$(dpkg --print-architecture)}
umask 022
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
chmod 755 "$tree"

install -D -t "$tree/usr/bin" "$1"/{muster,muster-node,muster-adapter}
install -D -m 644 -t "$tree/lib/systemd/system" "$root"/deploy/systemd/{muster.service,muster-backup.service,muster-backup.timer}
install -D -m 644 -t "$tree/usr/share/muster/monitoring" "$root"/deploy/monitoring/*
install -D -m 644 -t "$tree/usr/share/doc/muster" "$root"/{README,CHANGELOG,SECURITY}.md
cp -r --no-preserve=mode "$root/docs" "$tree/usr/share/doc/muster/"
install -m 644 "$root/LICENSE" "$tree/usr/share/doc/muster/copyright"
install -D -t "$tree/DEBIAN" "$here"/{postinst,prerm,postrm}
# Static binaries name no version.
glibc=$(LC_ALL=C readelf --version-info "$tree"/usr/bin/* | sed -n 's/.*Name: GLIBC_\([0-9][0-9.]*\) .*/\1/p' | sort -V | tail -n 1)
cat >"$tree/DEBIAN/control" <<CONTROL
Package: muster
Version: $version
Architecture: $architecture
Maintainer: ${DEBFULLNAME:-Muster} <${DEBEMAIL:-root@localhost}>
Section: net
Priority: optional
Installed-Size: $(du -sk "$tree" | cut -f1)
Depends: nftables, passwd${glibc:+, libc6 (>= $glibc), libgcc-s1}
Recommends: ca-certificates, e2fsprogs
Description: self-hosted serverless cluster
 Muster runs functions on a few identical nodes, starts more instances
 under load, and stops them when they are idle.
CONTROL
package=$2/muster_${version}_$architecture.deb
mkdir -p "$2"
compression=(-Zgzip -z3)
[ -z "${DPKG_DEB_COMPRESSOR_TYPE:-}" ] || compression=()
dpkg-deb --root-owner-group "${compression[@]}" --build "$tree" "$package" >/dev/null
echo "$package"

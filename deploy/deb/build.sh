#!/bin/sh
# Builds a Debian package from a compiled binary:  deploy/deb/build.sh PROGRAM VERSION FOLDER [LOCAL]
#
# If PROGRAM is for another architecture, LOCAL is the same version for this one, which writes the shell completions.
set -eu
program=$1 version=$2 out=$3 local_program=${4:-$1}
here=$(cd "$(dirname "$0")" && pwd)
case $(readelf --file-header "$program") in
  *AArch64*) arch=arm64 ;;
  *) arch=$(dpkg --print-architecture) ;;
esac
aside=$(mktemp -d)
trap 'rm -rf "$aside"' EXIT
root=$aside/root
chmod 755 "$aside"

install -D -m 755 "$program" "$root/usr/bin/runyard"
install -d "$root/usr/lib/systemd/system" "$root/usr/share/doc/runyard" "$root/etc/runyard"
install -m 644 "$here"/../systemd/*.service "$root/usr/lib/systemd/system"
install -D -m 644 "$here/../systemd/runyard.sysusers" "$root/usr/lib/sysusers.d/runyard.conf"
install -D -m 644 "$here/../systemd/needrestart.conf" "$root/etc/needrestart/conf.d/runyard.conf"
install -m 644 "$here/../../LICENSE" "$root/usr/share/doc/runyard/copyright"
install -m 644 "$here/../../docs/guide/install.md" "$here/../../docs/guide/install-hosts.md" "$root/usr/share/doc/runyard"

completions() {
  install -d "$root/usr/share/$(dirname "$2")"
  "$local_program" completions "$1" >"$root/usr/share/$2"
}
completions bash bash-completion/completions/runyard
completions zsh zsh/vendor-completions/_runyard
completions fish fish/vendor_completions.d/runyard.fish

install -d "$root/DEBIAN"
glibc=$(readelf --wide --version-info "$program" | sed -n 's/.*GLIBC_\([0-9][0-9.]*\).*/\1/p' | sort -V | tail -n 1)
size=$(du -sk --exclude DEBIAN "$root" | cut -f 1)
sed "s/@VERSION@/$version/; s/@ARCH@/$arch/; s/@GLIBC@/$glibc/; s/@SIZE@/$size/" "$here/control" >"$root/DEBIAN/control"
install -m 755 "$here/postinst" "$here/prerm" "$here/postrm" "$root/DEBIAN"
echo /etc/needrestart/conf.d/runyard.conf >"$root/DEBIAN/conffiles"
(cd "$root" && find usr -type f -exec md5sum {} + | sort -k 2 >DEBIAN/md5sums)
dpkg-deb --root-owner-group -Zxz "-z${LEVEL:-6}" --build "$root" "$out/runyard_${version}_$arch.deb" >/dev/null

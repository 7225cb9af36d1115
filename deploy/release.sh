#!/bin/sh
# Makes a release of a built binary: an archive for install.sh, a Debian package, a Python wheel, and their checksums.
#
#   deploy/release.sh PROGRAM FOLDER [ADDRESS]
#
# ADDRESS is where releases will be published, such as https://github.com/OWNER/REPOSITORY/releases; it is written into FOLDER/install.sh.
# The wheel needs maturin, and a PROGRAM that cargo built from this checkout. WHEEL=0 leaves it out. LEVEL=1 compresses faster, for tests.
set -eu
[ $# -ge 2 ] || {
  sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
  exit 3
}
program=$(realpath "$1")
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$2"
out=$(cd "$2" && pwd)
version=$("$program" version --client -q)
arch=$(uname -m)

aside=$(mktemp -d)
trap 'rm -rf "$aside"' EXIT

if [ "${WHEEL:-1}" != 0 ]; then
  if command -v maturin >/dev/null; then
    "$here/wheel/build.sh" "$program" "$out"
  else
    echo 'warning: no Python wheel was made, because maturin is not installed (pip install maturin)' >&2
  fi
fi

# Build the archive. It is reproducible: the same binary gives the same bytes.
tree=$aside/runyard
install -D -m 755 "$program" "$tree/bin/runyard"
# Keep symbol names for backtraces. Line tables would make up most of the download.
strip --strip-debug "$tree/bin/runyard"
install -d "$tree/systemd"
install -m 644 "$here"/systemd/*.service "$here/systemd/needrestart.conf" "$tree/systemd"
install -m 644 "$here/../LICENSE" "$tree/LICENSE"
when=$(date -u -r "$program" +%Y-%m-%dT%H:%M:%SZ)
tar -C "$aside" --sort=name --owner=0 --group=0 --numeric-owner --mtime="$when" -cf - runyard |
  gzip -n "-${LEVEL:-9}" >"$out/runyard-$arch-linux.tar.gz"

"$here/deb/build.sh" "$tree/bin/runyard" "$version" "$out"

sed "s|^RELEASES=.*|RELEASES=\${RUNYARD_RELEASES:-${3:-}}|" "$here/install.sh" >"$out/install.sh"
chmod 755 "$out/install.sh"

cd "$out"
sha256sum -- *.tar.gz *.deb install.sh >SHA256SUMS
for wheel in *.whl; do
  [ ! -e "$wheel" ] || sha256sum -- "$wheel" >>SHA256SUMS
done
cat SHA256SUMS

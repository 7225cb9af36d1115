#!/bin/sh
# Makes a release of a built binary: archives for install.sh, Debian packages, Python wheels, and their checksums.
#
#   deploy/release.sh PROGRAM FOLDER [ADDRESS]
#
# ADDRESS is where releases will be published, such as https://github.com/OWNER/REPOSITORY/releases; it is written into FOLDER/install.sh.
# With cargo-zigbuild, this checkout is also built for Arm Linux and macOS (see cross.sh); CROSS=0 leaves those out.
# Wheels need the `wheel` command; WHEEL=0 leaves them out. LEVEL=1 compresses faster, for tests.
set -eu
[ $# -ge 2 ] || {
  sed -n '2,8s/^# \{0,1\}//p' "$0" >&2
  exit 3
}
program=$(realpath "$1")
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$2"
out=$(cd "$2" && pwd)
version=$("$program" version --client -q)
this_system=$(uname -m)-linux

aside=$(mktemp -d)
trap 'rm -rf "$aside"' EXIT

# `wanted SWITCH TOOL PRODUCT`: succeeds unless SWITCH is 0 or TOOL is missing, which gives a warning.
wanted() {
  [ "$1" != 0 ] || return 1
  command -v "$2" >/dev/null && return
  echo "warning: the release has no $3, because $2 is not installed; see docs/guide/install.md" >&2
  return 1
}

# `package BINARY SYSTEM`: makes the archive, the wheel and, for Linux, the Debian package.
package() {
  tree=$aside/$2/runyard
  install -D -m 755 "$1" "$tree/bin/runyard"
  install -m 644 "$here/../LICENSE" "$tree/LICENSE"
  # Keep symbol names for backtraces. Line tables would make up most of the download.
  [ "$2" != "$this_system" ] || strip --strip-debug "$tree/bin/runyard"
  case $2 in *-linux)
    install -d "$tree/systemd"
    install -m 644 "$here"/systemd/*.service "$here/systemd/needrestart.conf" "$tree/systemd"
    "$here/deb/build.sh" "$tree/bin/runyard" "$version" "$out" "$program"
    ;;
  esac

  # The archive is reproducible: the same binary gives the same bytes.
  when=$(date -u -r "$1" +%Y-%m-%dT%H:%M:%SZ)
  tar -C "$aside/$2" --sort=name --owner=0 --group=0 --numeric-owner --mtime="$when" -cf - runyard |
    gzip -n "-${LEVEL:-9}" >"$out/runyard-$2.tar.gz"
  [ "$has_wheels" = no ] || "$here/wheel/build.sh" "$1" "$version" "$out"
}

has_wheels=no
! wanted "${WHEEL:-1}" wheel 'Python wheels' || has_wheels=yes
other_systems=''
if wanted "${CROSS:-1}" cargo-zigbuild 'builds for Arm Linux and macOS'; then
  other_systems='aarch64-linux aarch64-macos'
  grep -qxF "version = \"$version\"" "$here/../Cargo.toml" || {
    echo "$program is version $version, but this checkout is not. Build it again, or set CROSS=0." >&2
    exit 1
  }
fi

package "$program" "$this_system"
for system in $other_systems; do
  [ "$system" != "$this_system" ] || continue
  binary=$("$here/cross.sh" "$system")
  package "$binary" "$system"
done

sed "s|^RELEASES=.*|RELEASES=\${RUNYARD_RELEASES:-${3:-}}|" "$here/install.sh" >"$out/install.sh"
chmod 755 "$out/install.sh"

cd "$out"
sha256sum -- *.tar.gz *.deb install.sh >SHA256SUMS
for wheel in *.whl; do
  [ ! -e "$wheel" ] || sha256sum -- "$wheel" >>SHA256SUMS
done
cat SHA256SUMS

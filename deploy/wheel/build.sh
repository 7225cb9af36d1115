#!/bin/sh
# Makes a Python wheel of a binary that cargo built from this checkout:  deploy/wheel/build.sh TARGET/PROFILE/runyard FOLDER
#
# maturin only packs what it has asked cargo to build, so it is given the binary's target directory and profile.
# cargo then finds the binary up to date, and the wheel holds the same bytes.
set -eu
program=$(realpath "$1")
out=$(realpath "$2")
here=$(cd "$(dirname "$0")" && pwd)
built=$(dirname "$program")
profile=$(basename "$built")
[ "$profile" != debug ] || profile=dev

# Only the target directory itself has this file, so a binary built with --target is left out too.
if [ ! -d "$built/deps" ] || [ ! -f "$built/../.rustc_info.json" ]; then
  echo "warning: no Python wheel was made, because $program is not TARGET/PROFILE/runyard in a cargo target directory" >&2
  exit 0
fi

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
before=$(sha256sum <"$program")
(cd "$here" && maturin build --quiet --profile "$profile" --target-dir "$(dirname "$built")" --out "$scratch")
if [ "$(sha256sum <"$program")" != "$before" ]; then
  echo "cannot make a wheel: $program did not match this checkout, and cargo has rebuilt it. Make the release again." >&2
  exit 1
fi
mv "$scratch"/*.whl "$out"

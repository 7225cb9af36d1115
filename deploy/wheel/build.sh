#!/bin/sh
# Makes a Python wheel of a binary for any system and the package in runyard/:  deploy/wheel/build.sh PROGRAM VERSION FOLDER
set -eu
program=$1 version=$2 out=$3
here=$(cd "$(dirname "$0")" && pwd)
platform=$(python3 "$here/platform_tag.py" "$program")
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
info=$tree/runyard-$version.dist-info

install -D -m 755 "$program" "$tree/runyard-$version.data/scripts/runyard"
(cd "$here" && find runyard \( -name '*.py' -o -name py.typed \) -exec install -D -m 644 {} "$tree/{}" \;)
install -D -m 644 "$here/../../LICENSE" "$info/licenses/LICENSE"

cat >"$info/METADATA" <<TEXT
Metadata-Version: 2.4
Name: runyard
Version: $version
Summary: CI/CD for machine learning on your own GPU machines.
License-Expression: Apache-2.0
License-File: LICENSE
Classifier: Programming Language :: Rust
Classifier: Typing :: Typed
Requires-Python: >=3.9
TEXT
cat >"$info/WHEEL" <<TEXT
Wheel-Version: 1.0
Generator: runyard
Root-Is-Purelib: false
Tag: py3-none-$platform
TEXT

SOURCE_DATE_EPOCH=$(date -r "$program" +%s) wheel pack --dest-dir "$out" "$tree" >/dev/null

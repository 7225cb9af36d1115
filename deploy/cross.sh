#!/bin/sh
# Builds Runyard for another system, on Linux, and prints the binary's path.
#
#   deploy/cross.sh aarch64-linux    the full binary, for glibc 2.28 and newer
#   deploy/cross.sh aarch64-macos    the client, for macOS 12 and newer
#
# It needs cargo-zigbuild, zig, and Rust's standard library for the target. PROFILE is cargo's profile [default: release].
set -eu
cd "$(dirname "$0")/.."
profile=${PROFILE:-release}
profile_folder=$profile
[ "$profile" != dev ] || profile_folder=debug

# `find_in_metadata KEY PATTERN`: prints the first value of KEY that matches PATTERN.
find_in_metadata() {
  printf '%s' "$metadata" | grep -oE "\"$1\":\"$2\"" | sed -n 1p | cut -d '"' -f 4
}

# `stub_framework NAME CRATE PREFIXES`: describes one of macOS's frameworks to the linker, so that Apple's SDK is not needed.
# Its symbols are those that the bindings in CRATE declare.
stub_framework() {
  manifest=$(find_in_metadata manifest_path "[^\"]*/$2-[0-9][^\"/]*/Cargo.toml")
  [ -n "$manifest" ] || return 0
  symbols=$(grep -rhoE "(fn|static|static mut) k?($3)[A-Za-z0-9_]+" "$(dirname "$manifest")/src" | sed 's/.* /_/' | sort -u | paste -sd , -)

  mkdir -p "$frameworks/$1.framework"
  cat >"$frameworks/$1.framework/$1.tbd" <<TEXT
--- !tapi-tbd
tbd-version: 4
targets: [ arm64-macos ]
install-name: '/System/Library/Frameworks/$1.framework/Versions/A/$1'
exports:
  - targets: [ arm64-macos ]
    symbols: [ $(echo "$symbols" | sed 's/,/, /g') ]
...
TEXT
}

case ${1:-} in
  aarch64-linux) target=aarch64-unknown-linux-gnu ;;
  aarch64-macos) target=aarch64-apple-darwin ;;
  *)
    sed -n '2,7s/^# \{0,1\}//p' deploy/cross.sh >&2
    exit 3
    ;;
esac
metadata=$(cargo metadata --locked --format-version 1 --filter-platform "$target")
built=$(find_in_metadata target_directory '[^"]*')/$target

if [ "$1" = aarch64-linux ]; then
  set -- --target "$target.2.28"
else
  frameworks=$built/frameworks
  stub_framework CoreFoundation core-foundation-sys CF
  stub_framework Security security-framework-sys 'Sec|SSL|CMS|Authorization'
  stub_framework SystemConfiguration system-configuration-sys SC
  export MACOSX_DEPLOYMENT_TARGET=12.0
  set -- --target "$target" --no-default-features --config "target.$target.rustflags=['-L', 'framework=$frameworks']"
fi

cargo zigbuild --locked --package runyard --bin runyard --profile "$profile" "$@" >&2
echo "$built/$profile_folder/runyard"

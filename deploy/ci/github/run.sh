#!/bin/bash
# The script of action.yml, which sets its variables. Exits with the code of `runyard run`.
set -euo pipefail

fail() {
  printf 'runyard action: %s\n  help: %s\n' "$1" "$2" >&2
  exit 3
}

[ -n "$RUNYARD_ADDRESS" ] || fail "the input 'address' is empty" "set it to HOST:PORT"
[ -n "$INPUT_CA" ] || fail "the input 'ca' is empty" "set it to the text of the cluster's CA certificate"
[ -n "$RUNYARD_TOKEN" ] || fail "the input 'token' is empty" "set it from a secret; a fork's pull request gets no secrets"

case $INPUT_PROMOTE in
  true | false) promote=$INPUT_PROMOTE ;;
  auto)
    promote=false
    [ "$GITHUB_EVENT_NAME $GITHUB_REF" != "push refs/heads/$DEFAULT_BRANCH" ] || promote=true
    ;;
  *) fail "the input 'promote' is invalid" "use auto, true or false" ;;
esac
case $GITHUB_EVENT_NAME in pull_request* | merge_group) promote=false ;; esac

# Files in the checkout would become part of the run's code.
work=$(mktemp -d "$RUNNER_TEMP/runyard.XXXXXX")
if [ -n "$INPUT_RELEASE" ]; then
  sh "$GITHUB_ACTION_PATH/../../install.sh" cli --from "$INPUT_RELEASE" --prefix "$work"
  PATH=$work/bin:$PATH
fi
command -v runyard >/dev/null || fail "runyard is not on PATH" "set the input 'release', or install it in an earlier step"
printf '%s\n' "$INPUT_CA" >"$work/ca.pem"

args=(--wait -o markdown "--ca=$work/ca.pem" "--file=$INPUT_FILE")
[ "$promote" = true ] || args+=(--no-promote)
[ -z "$INPUT_TIMEOUT" ] || args+=("--timeout=$INPUT_TIMEOUT")
while IFS= read -r param; do
  [ -z "$param" ] || args+=("--param=$param")
done <<<"$INPUT_PARAMS"

code=0
runyard run "${args[@]}" >"$work/report.md" || code=$?
cat "$work/report.md" >>"$GITHUB_STEP_SUMMARY"
printf 'exit-code=%s\nreport=%s\n' "$code" "$work/report.md" >>"$GITHUB_OUTPUT"
exit "$code"

# A job template that submits the checkout to a Runyard cluster and waits for the run.
# See docs/guide/existing-ci.md.
#
# Give the job a resource_group, and set that group's process_mode to oldest_first through GitLab's
# API. By default, GitLab starts the waiting jobs in any order.
#
# Required variables:
#   RUNYARD_ADDRESS   the coordinators, as HOST:PORT, separated by commas
#   RUNYARD_TOKEN     a user token (masked)
#   RUNYARD_CA        the cluster's CA certificate (of type File)
# Optional variables:
#   RUNYARD_PROJECT   the Runyard project
#   RUNYARD_FILE      the pipeline file; runyard.yaml by default
#   RUNYARD_PARAMS    pipeline parameters, one KEY=VALUE per line
#   RUNYARD_PROMOTE   true, false, or auto (the default) for pushes to the default branch only;
#                     a merge request's run never promotes
#   RUNYARD_TIMEOUT   stop waiting after this long, such as 5h, and not once only a person can go on;
#                     either way, the exit code is 8 and the run continues
#   RUNYARD_RELEASE   the https URL or directory of a release to install; otherwise runyard must be on PATH
.runyard:
  variables:
    # Without it, some runners report every failure as exit code 1.
    FF_USE_NEW_BASH_EVAL_STRATEGY: "true"
  script:
    - |
      fail() {
        printf 'runyard template: %s\n  help: %s\n' "$1" "$2" >&2
        exit 3
      }
      case ${RUNYARD_PROMOTE:-auto} in
        true | false) promote=$RUNYARD_PROMOTE ;;
        auto)
          promote=false
          [ "$CI_PIPELINE_SOURCE ${CI_COMMIT_BRANCH:-}" != "push $CI_DEFAULT_BRANCH" ] || promote=true
          ;;
        *) fail "RUNYARD_PROMOTE is invalid" "use auto, true or false" ;;
      esac
      [ -z "${CI_MERGE_REQUEST_IID:-}${CI_EXTERNAL_PULL_REQUEST_IID:-}" ] || promote=false

      # Files in the checkout would become part of the run's code.
      work=$(mktemp -d)
      trap 'rm -rf "$work"' EXIT
      if [ -n "${RUNYARD_RELEASE:-}" ]; then
        case $RUNYARD_RELEASE in
          https://*) curl -fsSL --retry 3 -o "$work/install.sh" "$RUNYARD_RELEASE/install.sh" ;;
          *://*) fail "RUNYARD_RELEASE is not an https URL" "use https, or a directory" ;;
          *) cp -- "$RUNYARD_RELEASE/install.sh" "$work/install.sh" ;;
        esac
        sh "$work/install.sh" cli --from "$RUNYARD_RELEASE" --prefix "$work"
        PATH=$work/bin:$PATH
      fi
      command -v runyard >/dev/null || fail "runyard is not on PATH" "set RUNYARD_RELEASE, or use an image that has it"

      set -- --wait -o markdown "--file=${RUNYARD_FILE:-runyard.yaml}"
      [ "$promote" = true ] || set -- "$@" --no-promote
      [ -z "${RUNYARD_TIMEOUT:-}" ] || set -- "$@" "--timeout=$RUNYARD_TIMEOUT"
      printf '%s\n' "${RUNYARD_PARAMS:-}" >"$work/params"
      while IFS= read -r param; do
        [ -z "$param" ] || set -- "$@" "--param=$param"
      done <"$work/params"

      code=0
      runyard run "$@" >"$work/report.md" || code=$?
      tee "$CI_PROJECT_DIR/runyard-report.md" <"$work/report.md"
      exit "$code"
  artifacts:
    when: always
    expose_as: Runyard report
    paths: [runyard-report.md]

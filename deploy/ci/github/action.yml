# Submits the checkout to a Runyard cluster and waits for the run. See docs/guide/existing-ci.md.
name: Runyard
description: Run a Runyard pipeline, and add its report to the job summary.

inputs:
  address:
    description: The coordinators, as HOST:PORT, separated by commas.
    required: true
  token:
    description: A user token. Promoting needs the operator role; otherwise submitter is enough.
    required: true
  ca:
    description: The cluster's CA certificate, as PEM text.
    required: true
  project:
    description: The Runyard project.
    default: default
  file:
    description: The pipeline file.
    default: runyard.yaml
  params:
    description: Pipeline parameters, one KEY=VALUE per line.
    default: ""
  promote:
    description: >-
      Whether the run may promote and deploy: true, false, or auto for pushes to the default branch
      only. A pull request's run never does.
    default: auto
  timeout:
    description: >-
      Stop waiting after this long, such as 5h. If empty, stop once only a person can go on. Either
      way, the exit code is 8 and the run continues.
    default: ""
  release:
    description: The https URL or directory of a release to install. If empty, runyard must be on PATH.
    default: ""

outputs:
  exit-code:
    description: The exit code of `runyard run`.
    value: ${{ steps.run.outputs.exit-code }}
  report:
    description: The path of the Markdown report.
    value: ${{ steps.run.outputs.report }}

runs:
  using: composite
  steps:
    # Inputs reach the script only as environment variables, so none is read as shell code.
    - id: run
      shell: bash
      run: bash "$GITHUB_ACTION_PATH/run.sh"
      env:
        RUNYARD_ADDRESS: ${{ inputs.address }}
        RUNYARD_TOKEN: ${{ inputs.token }}
        RUNYARD_PROJECT: ${{ inputs.project }}
        INPUT_CA: ${{ inputs.ca }}
        INPUT_FILE: ${{ inputs.file }}
        INPUT_PARAMS: ${{ inputs.params }}
        INPUT_PROMOTE: ${{ inputs.promote }}
        INPUT_TIMEOUT: ${{ inputs.timeout }}
        INPUT_RELEASE: ${{ inputs.release }}
        DEFAULT_BRANCH: ${{ github.event.repository.default_branch }}

#!/bin/bash
# The batch script of `runyard nodes autoscale`: job.sh batch|node JOB_DIR RUNYARD [AGENT_FLAG...]
set -eu
step=$1 job=$2
export RUNYARD=$3
shift 3

if [ "$step" = batch ] && [ "$SLURM_JOB_NUM_NODES" -gt 1 ]; then
  # srun would kill the agents on this signal, so pass it on to them instead.
  trap 'scancel --signal=TERM "$SLURM_JOB_ID"' TERM
  srun --ntasks="$SLURM_JOB_NUM_NODES" --ntasks-per-node=1 --cpu-bind=none --mpi=none --export=ALL \
    --kill-on-bad-exit=0 --wait=0 bash "$job/job.sh" node "$job" "$RUNYARD" "$@" &
  while kill -0 $! 2>/dev/null; do wait $! || true; done
  exit
fi

rank=${SLURM_NODEID:-0}
RUNYARD_JOIN=$(cat "$job/$rank.join")
export RUNYARD_JOIN RUNYARD_AGENT_DIR=$job/$rank
# Python environments outlast the job, for the host's next one.
export RUNYARD_ENVIRONMENTS=${RUNYARD_ENVIRONMENTS:-${job%/jobs/*}/environments/$(hostname -s)}
exec bash "$job/agent.sh" --node "${job##*/}-$rank" "$@"

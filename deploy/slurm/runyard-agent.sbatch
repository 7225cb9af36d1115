#!/bin/bash
# Runs a Runyard node for the duration of a Slurm allocation. `runyard nodes autoscale` runs this script in its
# jobs, without the #SBATCH lines. To submit a job by hand:
#
#   token=$(runyard token create agent --expires 7d -q)
#   RUNYARD_JOIN=$token@HOST:7443 sbatch --gpus 4 --time 8:00:00 deploy/slurm/runyard-agent.sbatch
#
# Give each job its own token, which must outlast its wait in the queue. Only the first job on a host uses it; later
# jobs reuse that identity. A stage is scheduled here only if it has `checkpoint:`, or if its `timeout:` expires before
# the allocation ends.
#SBATCH --job-name=runyard
#SBATCH --nodes=1
#SBATCH --exclusive
# On another host, the job's used token would be refused and raise an alarm.
#SBATCH --no-requeue
#SBATCH --open-mode=append
# Two minutes before the end, or on `scancel --signal=TERM --batch`, running stages are asked to stop.
#SBATCH --signal=B:TERM@120
set -eu

# Use one directory per host, because hosts may share a home directory.
dir=${RUNYARD_AGENT_DIR:-${XDG_STATE_HOME:-$HOME/.local/state}/runyard/slurm/$(hostname -s)}

# Offer the job's resources, not the host's. A job without a memory allocation gets all of the host's memory.
cpus=${SLURM_CPUS_ON_NODE:-$(nproc)}
mib=${SLURM_MEM_PER_NODE:-$((${SLURM_MEM_PER_CPU:-0} * cpus + ${SLURM_MEM_PER_GPU:-0} * ${SLURM_GPUS_ON_NODE:-0}))}
# Slurm gives one CPU by default, and a stage requests one, which would leave all other GPUs idle.
[ "$cpus" -ge "${SLURM_GPUS_ON_NODE:-0}" ] || cpus=$SLURM_GPUS_ON_NODE
set -- --cpus "$cpus" "$@"
[ "$mib" = 0 ] || set -- --memory "${mib}MiB" "$@"

# A job without a time limit has no end time. Slurm may send its signal a minute early.
end=$(squeue --noheader --jobs "$SLURM_JOB_ID" --format %e)
case $end in
  NONE | N/A) ;;
  *) set -- --until "$(($(date --date "$end" +%s) - 180))" "$@" ;;
esac

# Use exec so that the signal reaches the agent.
exec "${RUNYARD:-runyard}" agent --supervise --grace 90 --dir "$dir" --label "slurm-job=$SLURM_JOB_ID" "$@"

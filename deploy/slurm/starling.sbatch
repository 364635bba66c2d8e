#!/usr/bin/env bash
# Starts a cluster on the job's nodes, runs a program on it, and shuts the cluster down when the program exits:
#
#     sbatch --nodes 4 deploy/slurm/starling.sbatch ./my-program ARGUMENTS...
#
# The program finds the cluster at the address in STARLING_ADDRESS, and commands such as `node sql` by `--scheduler-file
# "$STARLING_SCHEDULER_FILE"`. STARLING_NODE is the program that the nodes run, by default `starling` if that is in
# PATH, and else `node`. STARLING_SHARED is a directory that all nodes of the job see, by default the working directory.
#SBATCH --job-name=starling
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=1
#SBATCH --exclusive
# At the time limit this script has 90 s to shut the cluster down gracefully.
#SBATCH --signal=B:TERM@90
set -euo pipefail

if [ $# = 0 ]; then
    echo "error: no program: sbatch starling.sbatch PROGRAM ARGUMENTS..." >&2
    exit 2
fi
# A command `node` is more often Node.js, so pip's name for the program comes first.
node=${STARLING_NODE:-$(command -v starling || echo node)}
export STARLING_SCHEDULER_FILE=${STARLING_SHARED:-$PWD}/starling-$SLURM_JOB_ID.json
# Only this job knows its secret, which srun passes on with the environment.
STARLING_SECRET=$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')
export STARLING_SECRET

# Stops a step gracefully: stop_step NAME PID_OF_SRUN. The signal goes through Slurm, because srun answers a
# SIGTERM by killing its tasks. Only a step that has not started, or that does not exit in time, is killed that way.
stop_step() {
    [ -n "$2" ] || return 0
    local step
    step=$(squeue --noheader --steps --jobs="$SLURM_JOB_ID" --format='%i %j' | awk -v name="$1" '$2 == name { print $1 }') || true
    if [ -n "$step" ]; then
        # For a step on only some of the job's nodes, scancel reports an error although the signal arrives.
        scancel --signal=TERM "$step" 2>/dev/null || true
        timeout 70 tail --pid="$2" --sleep-interval=0.1 -f /dev/null || true
    fi
    kill "$2" 2>/dev/null || true
    wait "$2" || true
}

program='' workers='' scheduler=''
leave() {
    trap '' TERM
    if [ -n "$program" ] && kill "$program" 2>/dev/null; then wait "$program" || true; fi
    # The workers stop first, because a graceful shutdown needs the scheduler.
    stop_step starling-workers "$workers"
    stop_step starling-scheduler "$scheduler"
    rm -f "$STARLING_SCHEDULER_FILE"
}
trap leave EXIT
trap 'exit 143' TERM

# The scheduler needs little, and shares the first node with a worker.
srun --job-name=starling-scheduler --overlap --nodes=1 --ntasks=1 --relative=0 --cpus-per-task=1 \
    "$node" --role scheduler --no-data-dir --listen 0.0.0.0:0 --scheduler-file "$STARLING_SCHEDULER_FILE" &
scheduler=$!
srun --job-name=starling-workers --overlap --nodes="$SLURM_JOB_NUM_NODES" --ntasks-per-node=1 \
    --cpus-per-task="${SLURM_CPUS_ON_NODE:-1}" "$node" --role worker --scheduler-file "$STARLING_SCHEDULER_FILE" &
workers=$!

"$node" status --wait "$SLURM_JOB_NUM_NODES" --timeout 120 --scheduler-file "$STARLING_SCHEDULER_FILE" >&2
STARLING_ADDRESS=$(sed -E 's/.*"addresses":\["([^"]*)".*/\1/' "$STARLING_SCHEDULER_FILE")
export STARLING_ADDRESS

# A signal interrupts `wait`, but not a program in the foreground.
"$@" &
program=$!
wait "$program"

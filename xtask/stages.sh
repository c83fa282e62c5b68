# Runs the stages of xtask/run.sh and .ci/run, one after another or side by side, and reports their times.
#
# A stage's CPU time includes every process that it waited for. A failed stage sets `status`, and the script goes on.
# `budget=SECONDS stage ...` prints a budget beside the elapsed time. Exceeding it fails nothing.

status=0
scratch=$(mktemp -d)
: >"$scratch/stages"
# The process groups of the lanes that are running.
lanes=

# Runs a command in a subshell, and records its times and result. Arguments: NAME COMMAND...
stage() {
  local name=$1 began=$SECONDS limit=${budget-} result times_file
  shift
  times_file=$(mktemp "$scratch/times.XXXXXX")
  printf '\n== %s (after %d s)\n' "$name" "$SECONDS"

  # On the left of `||`, the command would go on after its own errors.
  set +e
  (
    set -e
    budget=
    trap 'times >"$times_file"' EXIT
    "$@"
  )
  result=$?
  set -e

  if ((result != 0)); then
    name+=' (FAILED)'
    status=$result
  fi
  printf '%7d s %9s %7s s  %s\n' $((SECONDS - began)) "${limit:+$limit s}" "$(cpu_seconds "$times_file")" "$name" \
    >>"$scratch/stages"
}

# Starts a stage in a *lane*: it runs beside the following stages, until `join_lanes`. Arguments: NAME COMMAND...
lane() {
  local name=$1 output
  shift
  output=$(mktemp "$scratch/lane.XXXXXX")

  # A background job ignores Ctrl-C, so it gets a process group of its own, which `finish` stops.
  set -m
  (
    set +m
    stage "$name (beside others)" "$@"
    exit "$status"
  ) </dev/null >"$output" 2>&1 &
  set +m
  lanes+=" $!"
  mv "$output" "$scratch/lane-$!"
}

# Waits for all lanes, and prints the output of each.
join_lanes() {
  local group
  for group in $lanes; do
    wait "$group" || status=$?
    cat "$scratch/lane-$group"
  done
  lanes=
}

exit_if_failed() {
  ((status == 0)) || exit "$status"
}

# Adds up the output of bash's `times` in a file: user and system times such as `1m2.345s`.
cpu_seconds() {
  tr ',ms' '.  ' <"$1" | LC_ALL=C awk '{ sum += $1 * 60 + $2 + $3 * 60 + $4 } END { printf "%.1f", sum }'
}

# Stops the lanes that a failure or Ctrl-C has left running, and prints their output and the table of stages.
finish() {
  local group
  for group in $lanes; do
    kill -- "-$group" 2>/dev/null || true
    wait "$group" 2>/dev/null || true
    cat "$scratch/lane-$group"
  done

  times >"$scratch/times"
  printf '\n%9s %9s %9s  %s\n' Elapsed "${total_budget:+Budget}" CPU Stage
  cat "$scratch/stages"
  printf '%7d s %9s %7s s  in total\n' "$SECONDS" "${total_budget:+$total_budget s}" "$(cpu_seconds "$scratch/times")"
  rm -rf "$scratch"
}
trap finish EXIT
trap 'exit 130' INT TERM

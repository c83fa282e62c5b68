#!/usr/bin/env bash
# Runs the quick tier of tests, or with `all` the extended tier too. Ends with the skipped tests, the slowest tests and
# the time of each stage. CONTRIBUTING.md describes the tiers.
#
# With KEYRUM_ALLOWED_SKIPS set, as in CI, a skip fails the run unless the variable lists its prerequisite.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo=${CARGO:-cargo}
target=${CARGO_TARGET_DIR:-$PWD/target}

export KEYRUM_BIN=$target/debug/keyrum
export KEYRUM_POWERLOSS_LIBRARY=$target/debug/libkeyrum_powerloss.so
export KEYRUM_SKIPS_FILE=$target/skipped-tests.tsv
# Property tests generate the same cases in every run. Set another seed to generate other cases.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

# The targets with `test = false` in their manifests, which need the AWS SDK or are benchmarks.
extended_targets=(--test e2e --test procedures --bin keyrum-benches)
timings=$target/test-times.tsv
status=0
stages=

# Runs a command, and records its time and result. Arguments: NAME COMMAND...
stage() {
  local name=$1 began=$SECONDS result=0
  shift
  "$@" || result=$?
  stages+=$(printf '%7d s  %s' $((SECONDS - began)) "$name")
  ((result == 0)) || { stages+=' (FAILED)'; status=$result; }
  stages+=$'\n'
}

# Always `--workspace`: for a single package, Cargo would enable other features and build the dependencies again.
build() {
  "$cargo" test --workspace --no-run "$@" 2>&1 | grep --line-buffered -v '^ *Executable '
}

# Runs tests with cargo's arguments, and appends their times to $timings. Only nextest times each test.
run() {
  local result=0 report=target/nextest/default/junit.xml
  if "$cargo" nextest --version >/dev/null 2>&1; then
    "$cargo" nextest run --workspace "$@" || result=$?
    sed -En 's/.*<testcase name="([^"]*)" classname="([^"]*)".* time="([^"]*)".*/\3\t\2 \1/p' "$report" >>"$timings"
  else
    "$cargo" test --workspace --no-fail-fast "$@" 2>&1 | tee "$target/test-output.txt" || result=$?
    awk '/^ *Running / { binary = $NF; gsub(/.*\/|-[0-9a-f]*\)/, "", binary) }
      /^test result: / { print $NF + 0 "\tall tests of " binary }' "$target/test-output.txt" >>"$timings"
  fi
  return "$result"
}

# Like `run`, with one cluster that the API tests share (`shared_dev` in tests/src/dev.rs).
run_with_cluster() (
  export KEYRUM_SHARED_READY_FILE=$target/shared-ready.json
  rm -f "$KEYRUM_SHARED_READY_FILE"
  env -i "$KEYRUM_BIN" dev --ephemeral --port 0 --ready-file "$KEYRUM_SHARED_READY_FILE" >/dev/null &
  trap 'kill $!' EXIT
  run "$@"
)

# Runs the tests of the client packages, which mostly wait, beside the long simulations, which only compute.
simulations_and_clients() {
  local result=0 output=$target/client-tests.txt
  # A background job ignores Ctrl-C, so it gets a process group of its own, to which the trap passes the signal.
  set -m
  clients/test.sh </dev/null >"$output" 2>&1 &
  clients=$!
  set +m
  trap 'kill -- "-$clients"; exit 130' INT TERM
  (
    renice -n 10 -p "$BASHPID" >/dev/null 2>&1 || true
    run --tests -- extended_
  ) || result=$?
  wait "$clients" || result=$?
  trap - INT TERM
  cat "$output"
  return "$result"
}

mkdir -p "$target"
: >"$KEYRUM_SKIPS_FILE"
: >"$timings"

stage 'quick tier: build' build --tests
((status == 0)) || exit "$status"
stage 'quick tier: tests' run --tests -- --skip extended_
if [[ ${1-} == all ]]; then
  stage 'extended tier: build' build "${extended_targets[@]}"
  stage 'extended tier: examples and libraries' "$cargo" build --workspace --lib --examples
  stage 'extended tier: long simulations, beside the client packages' simulations_and_clients
  stage 'extended tier: real processes' run_with_cluster "${extended_targets[@]}"
  stage 'extended tier: documentation examples' "$cargo" test --workspace --doc --quiet
fi

echo
xtask/skips.sh "$KEYRUM_SKIPS_FILE" || status=$?
echo 'Slowest tests:'
LC_ALL=C sort -rn "$timings" | awk -F '\t' 'NR <= 10 { printf "%7.1f s  %s\n", $1, $2 }'
printf 'Stages:\n%s%7d s  in total\n' "$stages" "$SECONDS"
exit "$status"

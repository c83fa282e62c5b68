#!/usr/bin/env bash
# Runs a selection of the tests. Ends with the skipped tests, the slowest tests and the times of each stage.
# CONTRIBUTING.md describes the tiers.
#
#     xtask/run.sh quick release|dev      the quick tier, in this Cargo profile
#     xtask/run.sh slow gate|others|all   the slow tests that the gate lists, the other ones, or both; only `all` works
#                                         without cargo-nextest
#
# With KEYRUM_ALLOWED_SKIPS set, as in CI, a skip fails the run unless the variable lists its prerequisite.
set -euo pipefail
cd "$(dirname "$0")/.."

tier=${1-}
scope=${2-}
case "$tier $scope" in
'quick release')
  directory=release
  # The AWS SDK would enable more features of hyper and tokio than `make run` does, and everything would be built again.
  selection=(--workspace --exclude keyrum-tests --exclude keyrum-benches --release)
  ;;
'quick dev' | 'slow gate' | 'slow others' | 'slow all')
  directory=debug
  # For a single package, Cargo would enable other features and build the dependencies again.
  selection=(--workspace)
  ;;
*)
  echo "$0: expected 'quick release|dev' or 'slow gate|others|all', but got '$*'" >&2
  exit 2
  ;;
esac
source xtask/stages.sh

cargo=${CARGO:-cargo}
target=${CARGO_TARGET_DIR:-$PWD/target}
timings=$target/test-times-$tier-$scope.tsv

export KEYRUM_BIN=$target/$directory/keyrum
export KEYRUM_POWERLOSS_LIBRARY=$target/$directory/libkeyrum_powerloss.so
export KEYRUM_SKIPS_FILE=$target/skipped-tests.tsv
# Property tests generate the same cases in every run. Set another seed to generate other cases.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

# The targets with `test = false` in their manifests, which need the AWS SDK or are benchmarks.
slow_targets=(--test e2e)
[[ $scope == gate ]] || slow_targets+=(--bin keyrum-benches)

# The profile `gate` in .config/nextest.toml lists the gate's tests.
nextest=(nextest run)
export NEXTEST_PROFILE=default
case $scope in
gate) NEXTEST_PROFILE=gate ;;
others) NEXTEST_PROFILE=gate nextest+=(--ignore-default-filter --filterset 'not default()') ;;
esac

# These tests assert that something ends within a documented time, so nothing else may compete for the CPU.
timed_tests=cluster::stop::an_interrupted

build() {
  "$cargo" test "${selection[@]}" --no-run "$@" 2>&1 | grep --line-buffered -v '^ *Executable '
}

# Beside `--tests`, Cargo would ignore the targets that are selected by name, so they need a build of their own.
build_slow_tests() {
  build --tests
  build "${slow_targets[@]}"
  "$cargo" build "${selection[@]}" --lib --examples
}

# Fails if a name in the gate's list matches no test, as after a rename.
check_gate_list() {
  local pattern result=0 list=("$cargo" nextest list "${selection[@]}" --cargo-quiet --message-format oneline)
  { "${list[@]}" --tests && "${list[@]}" "${slow_targets[@]}"; } | cut -d ' ' -f 2 >"$scratch/gate-tests"

  while read -r pattern; do
    grep -qx "${pattern//\*/.*}" "$scratch/gate-tests" && continue
    echo "$0: no test matches $pattern; correct the gate's list in .config/nextest.toml" >&2
    result=1
  done < <(sed -En 's/^[ |]*test\(#(.*)\)$/\1/p' .config/nextest.toml)
  return "$result"
}

# Runs tests with cargo's arguments, and appends their times to $timings. Only nextest times each test.
run() {
  local result=0 output=$scratch/test-output
  if "$cargo" nextest --version >/dev/null 2>&1; then
    "$cargo" "${nextest[@]}" "${selection[@]}" "$@" || result=$?
    sed -En 's/.*<testcase name="([^"]*)" classname="([^"]*)".* time="([^"]*)".*/\3\t\2 \1/p' \
      "target/nextest/$NEXTEST_PROFILE/junit.xml" >>"$timings"
  else
    "$cargo" test "${selection[@]}" --no-fail-fast "$@" 2>&1 | tee "$output" || result=$?
    awk '/^ *Running / { binary = $NF; gsub(/.*\/|-[0-9a-f]*\)/, "", binary) }
      /^test result: / { print $NF + 0 "\tall tests of " binary }' "$output" >>"$timings"
  fi
  return "$result"
}

# Like `run`, with one cluster that the API tests share (`shared_dev` in tests/src/dev.rs).
run_with_cluster() (
  export KEYRUM_SHARED_READY_FILE=$target/shared-ready.json
  rm -f "$KEYRUM_SHARED_READY_FILE"
  env -i "$KEYRUM_BIN" dev --ephemeral --port 0 --require-waits=false --ready-file "$KEYRUM_SHARED_READY_FILE" >/dev/null &
  trap 'kill $!; wait' EXIT
  run "$@"
)

# The long simulations only compute, so they yield to the client packages' tests, which have deadlines.
run_long_simulations() {
  # The bash of macOS has no $BASHPID.
  renice -n 10 -p "$(exec sh -c 'echo $PPID')" >/dev/null 2>&1 || true
  run --tests -- extended_
}

quick_tier() {
  stage 'build' build --tests
  exit_if_failed

  stage 'quick tier' run --tests -- --skip extended_
}

# The client packages need the binary, which `make test PROFILE=dev` has built.
gate_tests() {
  total_budget=485
  # The next build uses only one core, and the client packages should be done before the real processes need both.
  budget=380 lane 'client packages' clients/test.sh gate
  budget=80 stage 'build the slow tests' build_slow_tests
  exit_if_failed

  budget=5 stage "the gate's list" check_gate_list
  budget=70 stage 'simulations' run_long_simulations
  budget=330 stage 'real processes and browser' run_with_cluster "${slow_targets[@]}"
  join_lanes
}

slow_tests() {
  stage 'build the slow tests' build_slow_tests
  exit_if_failed

  # The tests on real processes leave little CPU time idle, so a simulation beside them could reach its timeout.
  lane 'client packages' clients/test.sh "$scope"
  stage 'simulations' run_long_simulations
  stage 'real processes and browser' run_with_cluster "${slow_targets[@]}" -- --skip "$timed_tests"
  stage 'documentation examples' "$cargo" test "${selection[@]}" --doc --quiet
  join_lanes

  stage 'tests that assert a duration' run --test e2e -- "$timed_tests"
}

mkdir -p "$target"
: >"$KEYRUM_SKIPS_FILE"
: >"$timings"

case "$tier $scope" in
quick*) quick_tier ;;
'slow gate') gate_tests ;;
*) slow_tests ;;
esac

echo
xtask/skips.sh "$KEYRUM_SKIPS_FILE" || status=$?
echo 'Slowest tests:'
LC_ALL=C sort -rn "$timings" | awk -F '\t' 'NR <= 10 { printf "%7.1f s  %s\n", $1, $2 }'
exit "$status"

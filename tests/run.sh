#!/usr/bin/env bash
# Runs every test but the long fault runs, then lists the tests that were skipped: `make test`.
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

# Always `--workspace`: for a single package, Cargo would enable other features and build the dependencies again.
"$cargo" build --workspace --all-targets
: >"$KEYRUM_SKIPS_FILE"

status=0
if "$cargo" nextest --version >/dev/null 2>&1; then
  "$cargo" nextest run --workspace || status=$?
  "$cargo" test --workspace --doc --quiet || status=$?
else
  "$cargo" test --workspace --no-fail-fast || status=$?
fi
clients/test.sh || status=$?

tests/skips.sh "$KEYRUM_SKIPS_FILE" || status=$?
exit "$status"

#!/usr/bin/env bash
# Lints and tests the Go package against the binary in KEYRUM_BIN, with the race detector and the real AWS SDK.
#
#     clients/go/test.sh [FLAG]...    the flags go to `go test`, as in -run=TestParallelPackages -count=20
#
# Without Go or the SDK, the tests are skipped and recorded, as in clients/test.sh.
set -euo pipefail
cd "$(dirname "$0")"

: "${KEYRUM_BIN:?set it to the absolute path of the keyrum binary}"
project=${CARGO_TARGET_DIR:-$PWD/../../target}/clients/go

skip() {
  printf '%s\t%s\t%s\n' "$1" "$2" "$3" >>"${KEYRUM_SKIPS_FILE:-/dev/stderr}"
  exit
}

export GOTOOLCHAIN=local GOPROXY=off GOWORK=off
go list ./keyrumtest >/dev/null 2>&1 ||
  skip go 'the Go package' "put Go 1.26 or newer on the PATH, as from conda-forge's package go-nocgo"

# The race detector needs a C compiler, and would delay the exit of each test binary by a second.
export CGO_ENABLED=1 CC=${CC:-cc} GOFLAGS='-race -buildvcs=false' GORACE=atexit_sleep_ms=0

unformatted=$(gofmt -l . ../../benches)
[[ -z $unformatted ]] || { printf '%s: run gofmt -w on:\n%s\n' "$0" "$unformatted" >&2; exit 1; }
go vet ./...
go test -count=1 "$@" ./...

# The other tests are a user's project: a module, below a project file and a Terraform state.
rm -rf "$project"
mkdir -p "$project/module/readme"
cp -R testdata/. "$project/module"
cp ../project/keys.tfstate "$project"
printf 'regions = ["us-east-1", "eu-west-1"]\nseed_files = ["keys.tfstate"]\n' >"$project/keyrum.toml"
# shellcheck disable=SC2016 # The backticks delimit the README's example.
sed -n '/^```go$/,/^```$/{/^```/!p;}' README.md >"$project/module/readme/readme_test.go"
./sdk.sh "$project/module" || skip go-sdk "the Go package's tests with the AWS SDK" 'use Debian, and check access to its mirror'

cd "$project/module"
gofmt -d readme
go vet ./...
go test -count=1 -p=1 -timeout=60m "$@" ./readme ./orders ./acceptance

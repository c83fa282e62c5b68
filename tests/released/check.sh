#!/usr/bin/env bash
# Checks that the binary in KEYRUM_BIN opens the data of each release whose files are available, and serves the programs
# of the latest one. Needs boto3 and cryptography.
#
# It also opens the latest release's data 400 days later. With `all`, it does that for every release. Two releases
# are checked at a time.
set -euo pipefail
cd "$(dirname "$0")/../.."

latest=09d930b8
export CORRECTED=$PWD/tests/released/corrected.txt

# Checks the release in this directory, and prints the output in one piece.
check_release() {
  local release=$1 output result=0
  if [[ ! -e $release/check.py ]]; then
    echo "skipped: the files of earlier releases are not in $release"
    return
  fi
  output=$(
    exec 2>&1
    python3 "$release/check.py" || exit
    if [[ $scope == all || $release == */$latest/ ]]; then
      python3 "$release/check.py" 400 || exit
    fi
    if [[ $release == */$latest/ ]]; then
      python3 "$release/surface.py"
    fi
  ) || result=1
  printf 'compatibility with %s:\n%s\n' "$(basename "$release")" "$output"
  return "$result"
}

tests/released/reference.py "$latest"

export -f check_release
export latest scope=${1-}
printf '%s\0' ../shared/released/*/ | xargs -0 -n 1 -P 2 bash -c 'check_release "$0"'

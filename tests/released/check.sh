#!/usr/bin/env bash
# Checks that the binary in KEYRUM_BIN opens the data and serves the programs of each release whose files are available.
# Needs boto3 and cryptography.
#
# It also opens the latest release's data 400 days later. With `all`, it does that for every release.
set -euo pipefail
cd "$(dirname "$0")/../.."

latest=56be977e
export CORRECTED=$PWD/tests/released/corrected.txt

for release in ../shared/released/*/; do
  if [[ ! -e $release/check.py ]]; then
    echo "skipped: the files of earlier releases are not in $release"
    continue
  fi
  echo "checking compatibility with $(basename "$release")"
  python3 "$release/check.py"
  if [[ ${1-} == all || $release == */$latest/ ]]; then
    python3 "$release/check.py" 400
  fi
  python3 "$release/surface.py"
done

#!/usr/bin/env bash
# Lists the skips recorded in a file (see tests/support/prerequisites), grouped by prerequisite.
#
# If KEYRUM_ALLOWED_SKIPS is set, exits with status 1 when a prerequisite is missing that the variable does not list.
set -euo pipefail

if [[ ! -s $1 ]]; then
  echo 'No test was skipped.'
  exit
fi

status=0
previous=
while IFS=$'\t' read -r name test advice; do
  if [[ $name != "$previous" ]]; then
    verdict=Skipped
    if [[ -n ${KEYRUM_ALLOWED_SKIPS+set} && " $KEYRUM_ALLOWED_SKIPS " != *" $name "* ]]; then
      verdict='FAILED, not allowed to skip'
      status=1
    fi
    printf '%s for lack of %s (%s):\n' "$verdict" "$name" "$advice"
    previous=$name
  fi
  printf '  %s\n' "$test"
done < <(LC_ALL=C sort -u "$1")
exit "$status"

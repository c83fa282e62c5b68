#!/usr/bin/env bash
# Tests that the container image works as a LocalStack replacement, including for Testcontainers' LocalStack modules.
#
# Usage: packages/image/try.sh IMAGE.tar
#
# Needs Docker or podman. Exits with status 77 (skipped) if this machine cannot start any container.
set -euo pipefail
shopt -s inherit_errexit

archive=$1
work=$(mktemp -d)
names=()

step() {
  printf '== %s\n' "$1"
}

fail() {
  printf 'try.sh: %s\n' "$1" >&2
  [[ ! -s $work/log ]] || cat "$work/log" >&2
  exit 1
}

if docker info >/dev/null 2>&1; then
  engine=(docker)
  limits=()
else
  # These options let podman run without systemd and without permission to raise resource limits.
  engine=(podman --cgroup-manager cgroupfs --runtime runc)
  limits=(--ulimit "nofile=$(ulimit -Hn)" --ulimit nproc=4096 --log-driver k8s-file)
fi

engine() {
  # Hide podman's warnings that systemd is not available to run health checks.
  "${engine[@]}" "$@" 2> >(grep -v 'systemd' >&2 || true)
}

cleanup() {
  ((${#names[@]} == 0)) || engine rm --force --volumes "${names[@]}" >/dev/null 2>&1 || true
  engine volume rm keyrum-try >/dev/null 2>&1 || true
  engine image rm keyrum-try-any >/dev/null 2>&1 || true
  rm -rf "$work"
}
trap cleanup EXIT

# Creates a container from the image. Arguments: NAME [OPTION]... [-- ARGUMENT...]
create() {
  local name=keyrum-try-$1 options=() image
  shift
  while (($#)) && [[ $1 != -- ]]; do
    options+=("$1")
    shift
  done
  (($# == 0)) || shift
  image=$(<"$work/image")
  names+=("$name")
  engine create --name "$name" "${limits[@]}" -p 127.0.0.1::4566 -p 127.0.0.1::4599 "${options[@]}" "$image" "$@" >/dev/null
}

logs() {
  engine logs "keyrum-try-$1" >"$work/log" 2>&1 || true
}

# Waits for the log line `Ready.`, as the Testcontainers modules do.
ready() {
  for _ in $(seq 300); do
    logs "$1"
    ! grep -qx 'Ready\.' "$work/log" || return 0
    [[ $(engine inspect --format '{{.State.Running}}' "keyrum-try-$1") == true ]] || fail "container $1 exited early"
    sleep 0.1
  done
  fail "container $1 did not log \`Ready.\` within 30 seconds"
}

start() {
  create "$@"
  engine start "keyrum-try-$1" >/dev/null
  ready "$1"
}

# Sends an HTTP request to a container. Arguments: NAME PORT PATH [CURL_OPTION]...
ask() {
  local at
  at=$(engine port "keyrum-try-$1" "$2/tcp" | head -1)
  curl --silent --show-error --max-time 10 "${@:4}" "http://$at$3"
}

kms() {
  ask "$1" 4566 / --header "X-Amz-Target: TrentService.$2" --data "${3:-{\}}"
}

expect() {
  grep -q -- "$1" <<<"$2" || fail "expected output that matches $1, but got: $2"
}

step 'this machine can start containers'
parts() {
  echo /bin/busybox
  ldd /bin/busybox 2>/dev/null | grep -o '/[^ ]*' || true
}
if ! parts | cut -c2- | tar --create --dereference --directory=/ --files-from=- | engine import - keyrum-try-any >/dev/null ||
  ! engine run --rm "${limits[@]}" -p 127.0.0.1::4566 keyrum-try-any /bin/busybox true; then
  echo 'try.sh: skipping the image tests, because this machine cannot start containers' >&2
  exit 77
fi

step 'the image loads and is within the size limit'
engine load --quiet --input "$archive" | sed -n 's/^Loaded image[^:]*: *//p' | head -1 | cut -d, -f1 >"$work/image"
size=$(engine image inspect --format '{{.Size}}' "$(<"$work/image")")
((size <= ${MOST_MB:-50} * 1000000)) || fail "the image is too large: $((size / 1000000)) MB"

step 'both ports respond'
start plain
for port in 4566 4599; do
  expect '"kms":"running","sts":"running"' "$(ask plain $port /_localstack/health --fail)"
done
expect '"version"' "$(ask plain 4566 /_localstack/info --fail)"
expect '"completed":true' "$(ask plain 4566 /_localstack/init/ready --fail)"
expect '"KeyState":"Enabled"' "$(kms plain CreateKey)"
expect 'provides kms and sts but not DynamoDB' "$(ask plain 4566 / --header 'X-Amz-Target: DynamoDB_20120810.ListTables' --data '{}')"
expect 'is ready' "$(engine exec keyrum-try-plain keyrum health)"
engine exec keyrum-try-plain keyrum clock advance 1d >/dev/null || fail 'keyrum clock advance failed'

step 'the container stops quickly, and restarts empty if it has no volume'
before=$(date +%s%N)
engine stop --time 10 keyrum-try-plain >/dev/null
took=$((($(date +%s%N) - before) / 1000000))
# The limit includes the container engine's own overhead.
((took < 3000)) || fail "stopping the container took $took ms, over the limit of 3000 ms"
[[ $(engine inspect --format '{{.State.ExitCode}}' keyrum-try-plain) == 0 ]] || fail 'exit status is not 0'
engine start keyrum-try-plain >/dev/null
for _ in $(seq 100); do
  [[ $(ask plain 4566 /_localstack/health --output "$work/answer" --write-out '%{http_code}' 2>/dev/null) != 200 ]] || break
  sleep 0.1
done
expect '"Keys":\[\]' "$(kms plain ListKeys)"

step "the container starts with the command that Testcontainers for Java uses"
# shellcheck disable=SC2016
create java --entrypoint sh -- -c 'while [ ! -f /testcontainers_start.sh ]; do sleep 0.1; done; /testcontainers_start.sh'
engine start keyrum-try-java >/dev/null
printf '#!/bin/bash\nexport LAMBDA_DOCKER_FLAGS="-l x=y"\n/usr/local/bin/docker-entrypoint.sh\n' >"$work/start.sh"
chmod 777 "$work/start.sh"
engine cp "$work/start.sh" keyrum-try-java:/testcontainers_start.sh
ready java

step "ready.d scripts run, and LocalStack's environment variables take effect"
mkdir "$work/ready.d"
cat >"$work/ready.d/key.sh" <<'END'
#!/bin/bash
set -e
wget -qO- --header 'X-Amz-Target: TrentService.CreateKey' --post-data '{"Description":"from a script"}' "$AWS_ENDPOINT_URL"
awslocal kms list-keys || echo "awslocal gave $?"
END
start scripts --volume "$work/ready.d:/etc/localstack/init/ready.d" --env AWS_DEFAULT_REGION=ap-south-1 \
  --env SERVICES=kms,s3 --env GATEWAY_LISTEN=0.0.0.0:4566,0.0.0.0:4570 --env KEYRUM_PROT=1
log=$(<"$work/log")
expect 'arn:aws:kms:ap-south-1:.*from a script' "$log"
expect 'awslocal gave 127' "$log"
expect 'ignoring s3 in SERVICES' "$log"
expect 'KEYRUM_PROT has no effect' "$log"
expect 'is ready' "$(engine exec keyrum-try-scripts keyrum health http://127.0.0.1:4570)"

step 'keys persist in a volume'
start first --volume keyrum-try:/var/lib/keyrum --env KEYRUM_PORT=tcp://10.0.0.1:4566
key=$(kms first CreateKey | grep -o '"KeyId":"[^"]*"')
engine stop --time 10 keyrum-try-first >/dev/null
start second --volume keyrum-try:/var/lib/keyrum
expect "$key" "$(kms second ListKeys)"
engine stop --time 10 keyrum-try-second >/dev/null

# Checks that a container fails to start and logs the expected error. Arguments: NAME PATTERN [OPTION]...
refused() {
  create "$1" "${@:3}"
  engine start "keyrum-try-$1" >/dev/null
  timeout 30 "${engine[@]}" wait "keyrum-try-$1" >"$work/status" 2>/dev/null || fail "container $1 did not exit"
  # The container engine may write the last log lines after the container has exited.
  for _ in $(seq 50); do
    logs "$1"
    ! grep -q -- "$2" "$work/log" || break
    sleep 0.1
  done
  [[ $(<"$work/status") != 0 ]] || fail "container $1 exited with status 0, but should have failed"
  expect "$2" "$(<"$work/log")"
}

step 'startup errors state their cause'
refused stranger "it is owned by user 0, and this process runs as user 1234" --user 1234 --volume keyrum-try:/var/lib/keyrum
refused variable 'port was set by KEYRUM_PORT' --env KEYRUM_PORT=x
refused taken 'cannot listen on 0.0.0.0:4566' --env KEYRUM_PORT=4566,4566

echo 'try.sh: all image tests passed'

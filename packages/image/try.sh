#!/usr/bin/env bash
# Tests that a container image, default or slim, can replace LocalStack and local-kms, and runs the Compose files.
#
# Usage: packages/image/try.sh IMAGE.tar [TEST]...
#
# A TEST is the name of one of the test_* functions below, without that prefix. By default, all tests run.
# Needs curl, and Docker or podman. The Compose tests need `docker compose`, which also works with a podman socket in
# DOCKER_HOST. Without it, they are skipped. Exits with status 77 if this machine cannot start containers, or cannot
# run a TEST that you named.
set -euo pipefail
shopt -s inherit_errexit

fail() {
  printf 'try.sh: %s\n' "$1" >&2
  [[ ! -s ${work-}/log ]] || cat "$work/log" >&2
  exit 1
}

[[ -f ${1-} ]] || fail 'usage: packages/image/try.sh IMAGE.tar [TEST]...'
archive=$1
shift
work=$(mktemp -d)
prefix=keyrum-try-$$
containers=()
volumes=()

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

compose() {
  docker compose --progress quiet --project-name "$prefix" --file "$work/compose.yaml" "$@"
}

remove_containers() {
  if [[ -e $work/compose.yaml ]]; then
    compose down --volumes --timeout 0 || true
    rm "$work/compose.yaml"
  fi
  if ((${#containers[@]})); then
    engine kill "${containers[@]}" >/dev/null 2>&1 || true
    engine rm --force --volumes "${containers[@]}" >/dev/null 2>&1 || true
  fi
  ((${#volumes[@]} == 0)) || engine volume rm "${volumes[@]}" >/dev/null 2>&1 || true
  containers=() volumes=()
}

cleanup() {
  remove_containers
  engine image rm "$prefix" >/dev/null 2>&1 || true
  rm -rf "$work"
}
trap cleanup EXIT

# Creates a container from the image. Arguments: NAME [OPTION]... [-- ARGUMENT...]
#
# The container publishes its ports, unless the first option is --network=none.
create() {
  local name=$prefix-$1 options=()
  shift
  [[ ${1-} == --network=none ]] || options=(-p 127.0.0.1::4566 -p 127.0.0.1::4599 -p 127.0.0.1::8080)
  while (($#)) && [[ $1 != -- ]]; do
    options+=("$1")
    shift
  done
  (($# == 0)) || shift
  containers+=("$name")
  engine create --name "$name" "${limits[@]}" "${options[@]}" "$image" "$@" >/dev/null
}

# Sets $volume to the name of a new volume.
new_volume() {
  volume=$(engine volume create "$prefix-${#volumes[@]}")
  volumes+=("$volume")
}

# Writes standard input to an executable file under $work.
write_file() {
  install -D -m 755 /dev/stdin "$work/$1"
}

# Repeats a command until it succeeds. Arguments: DESCRIPTION COMMAND...
wait_for() {
  local deadline=$((SECONDS + 120))
  until "${@:2}"; do
    ((SECONDS < deadline)) || fail "timed out waiting for $1"
    sleep 0.1
  done
}

# Prints a container's log, and saves it for `fail`.
logs() {
  "${engine[@]}" logs "$prefix-$1" 2>&1 | tee "$work/log"
}

has_logged() {
  grep -q -- "$2" <<<"$(logs "$1")"
}

is_running() {
  [[ $(engine inspect --format '{{.State.Running}}' "$prefix-$1") == true ]]
}

has_exited() {
  ! is_running "$1"
}

# Checks for the log line `Ready.`, as the Testcontainers modules do.
is_ready() {
  ! has_logged "$1" '^Ready\.$' || return 0
  is_running "$1" || fail "container $1 exited early"
  return 1
}

start() {
  create "$@"
  engine start "$prefix-$1" >/dev/null
  wait_for "container $1 to log \`Ready.\`" is_ready "$1"
}

stop() {
  engine stop --time 60 "$prefix-$1" >/dev/null
}

# Runs a command in a container. Arguments: NAME COMMAND...
inside() {
  engine exec "$prefix-$1" "${@:2}"
}

# Runs the command of the image's HEALTHCHECK in a container.
health_check() {
  local command
  read -ra command <<<"$(engine inspect --format '{{range .Config.Healthcheck.Test}}{{.}} {{end}}' "$prefix-$1")"
  "${engine[@]}" exec "$prefix-$1" "${command[@]:1}" 2>&1
}

# Sends a request to a published port, with the URL scheme in $scheme. Arguments: NAME PORT PATH [CURL_OPTION]...
request() {
  local address
  address=$(engine port "$prefix-$1" "$2/tcp" | head -1)
  curl --silent --show-error --noproxy '*' --max-time 30 "${@:4}" "${scheme:-http}://$address$3"
}

status() {
  request "$@" --output /dev/null --write-out '%{http_code}' 2>/dev/null
}

is_healthy() {
  [[ $(status "$1" 4566 /_localstack/health) == 200 ]]
}

# Calls a KMS operation without parameters. Arguments: NAME PORT OPERATION [REGION]
#
# With a REGION, the request is signed for that Region.
kms() {
  local signature=()
  (($# < 4)) || signature=(--aws-sigv4 "aws:amz:$4:kms" --user test:test)
  request "$1" "$2" / --header "X-Amz-Target: TrentService.$3" --data '{}' "${signature[@]}"
}

# Creates a key, and prints its ID as a JSON field.
create_key() {
  kms "$1" 4566 CreateKey | grep -o '"KeyId":"[^"]*"'
}

expect() {
  grep -q -- "$1" <<<"$2" || fail "expected output that matches $1, but got: $2"
}

expect_no() {
  ! grep -q -- "$1" <<<"$2" || fail "expected no output that matches $1, but got: $2"
}

# Only warns, because container engines count differently, and only the binary of `make dist` meets the targets.
test_size() {
  local size most_mb=200
  [[ $variant == default ]] || most_mb=50
  size=$(engine image inspect --format '{{.Size}}' "$image")
  ((size <= most_mb * 1000000)) || echo "::warning::the $variant image has $size bytes, more than its target of $most_mb MB"
}

test_localstack_endpoints() {
  start plain
  for port in 4566 4599; do
    expect '"kms": "running", "resourcegroupstaggingapi": "running", "sts": "running"' \
      "$(request plain $port /_localstack/health --fail)"
    expect '"kms": "running"' "$(scheme=https request plain $port /_localstack/health --fail --insecure)"
  done
  expect 200 "$(status plain 4566 /)"
  expect '"version"' "$(request plain 4566 /_localstack/info --fail)"
  expect '"completed": true' "$(request plain 4566 /_localstack/init/ready --fail)"
  expect 'provides iam, kms, sts, tagging, but not DynamoDB' \
    "$(request plain 4566 / --header 'X-Amz-Target: DynamoDB_20120810.ListTables' --data '{}')"
  health_check plain >/dev/null || fail 'the health check failed'
  expect_no 'has no effect' "$(logs plain)"
}

test_stop_and_start_without_a_volume() {
  start plain
  expect '"KeyState":"Enabled"' "$(kms plain 4566 CreateKey)"
  inside plain keyrum clock advance 1d >/dev/null || fail 'keyrum clock advance failed'
  stop plain
  # A container that ignores SIGTERM is killed, and exits with status 137.
  [[ $(engine inspect --format '{{.State.ExitCode}}' "$prefix-plain") == 0 ]] || fail 'exit status is not 0'
  engine start "$prefix-plain" >/dev/null
  wait_for 'the restarted container' is_healthy plain
  expect '"Keys":\[\]' "$(kms plain 4566 ListKeys)"
}

test_testcontainers_for_java() {
  create java --network=none --entrypoint sh -- \
    -c 'while [ ! -f /testcontainers_start.sh ]; do sleep 0.1; done; /testcontainers_start.sh'
  engine start "$prefix-java" >/dev/null
  write_file start.sh <<'END'
#!/bin/bash
export LAMBDA_DOCKER_FLAGS="-l x=y"
/usr/local/bin/docker-entrypoint.sh
END
  engine cp "$work/start.sh" "$prefix-java:/testcontainers_start.sh"
  wait_for 'the container to log that it is ready' is_ready java
}

test_localstack_variables() {
  local log
  start variables --env SERVICES='kms, s3' --env GATEWAY_LISTEN=0.0.0.0:4566,0.0.0.0:4570 --env EDGE_PORT=4571 \
    --env EXTRA_CORS_ALLOWED_ORIGINS='http://localhost:3000,*'
  log=$(logs variables)
  expect 'ignoring s3 in SERVICES.*KEYRUM_FORWARD' "$log"
  expect 'ignoring \* in EXTRA_CORS_ALLOWED_ORIGINS' "$log"
  for port in 4570 4571; do
    expect 'is ready' "$(inside variables keyrum health http://127.0.0.1:$port)"
  done
  local call=(variables 4566 / --header 'X-Amz-Target: TrentService.ListKeys' --data '{}')
  expect 200 "$(status "${call[@]}" --header 'Origin: http://localhost:3000')"
  expect 403 "$(status "${call[@]}" --header 'Origin: http://localhost:3001')"

  start forward --network=none --env SERVICES=kms,s3 --env KEYRUM_FORWARD=http://127.0.0.1:5000
  expect_no 'in SERVICES' "$(logs forward)"
}

test_regions() {
  start open --env AWS_DEFAULT_REGION=ap-south-1
  expect 'arn:aws:kms:ap-south-1:' "$(kms open 4566 CreateKey)"
  expect 'arn:aws:kms:us-west-2:' "$(kms open 4566 CreateKey us-west-2)"

  start closed --env AWS_DEFAULT_REGION=ap-south-1 --env KEYRUM_REGIONS=eu-north-1
  expect 'arn:aws:kms:eu-north-1:' "$(kms closed 4566 CreateKey)"
  expect 'scoped to a valid region' "$(kms closed 4566 CreateKey us-west-2)"

  start invalid --env DEFAULT_REGION=local
  expect 'ignoring DEFAULT_REGION=local' "$(logs invalid)"
  expect 'arn:aws:kms:us-east-1:' "$(kms invalid 4566 CreateKey)"
  [[ $variant == slim ]] || expect 'arn:aws:kms:us-east-1:' "$(inside invalid awslocal kms list-keys)"
}

test_init_directories() {
  local mounts=(--volume "$work/ready:/etc/localstack/init/ready.d" --volume "$work/old:/docker-entrypoint-initaws.d")
  write_file ready/1.sh <<'END'
#!/usr/bin/env bash
wget -qO- --header 'X-Amz-Target: TrentService.CreateKey' --post-data '{}' "$AWS_ENDPOINT_URL" | grep -q Enabled &&
  echo ready >>/tmp/ran
END
  write_file ready/more/2.sh <<<'echo subdirectory >>/tmp/ran'
  write_file old/3.sh <<<'echo initaws >>/tmp/ran'
  start both --network=none "${mounts[@]}"
  expect '^ready subdirectory initaws$' "$(inside both cat /tmp/ran | xargs)"

  start flag --network=none "${mounts[@]}" -- --init /docker-entrypoint-initaws.d
  expect '^initaws$' "$(inside flag cat /tmp/ran | xargs)"
}

test_failed_init_script() {
  local output
  write_file failing/broken.sh <<<'exit 3'
  start failing --network=none --volume "$work/failing:/etc/localstack/init/ready.d"
  expect 'init script failed' "$(logs failing)"
  ! output=$(health_check failing) || fail 'the health check passed although an init script failed'
  expect 'broken\.sh' "$output"
  expect 'is ready' "$(inside failing keyrum health)"
}

# The container has no network, so a client that ignores the endpoint fails instead of calling AWS.
test_tools() {
  start checks --network=none
  inside checks nc -z localhost 8080 2>/dev/null || fail 'nc -z failed'
  inside checks wget -q --spider http://localhost:4566/_localstack/health || fail 'wget --spider failed'
  inside checks keyrum lab sim bridge --seeds 1 >/dev/null || fail 'a built-in experiment failed'
  if [[ $variant == slim ]]; then
    expect_no / "$(inside checks bash -c 'type -P aws awslocal python3 || true')"
    return
  fi
  inside checks wget -q -T 60 -O /dev/null http://localhost:4566/_localstack/health || fail 'wget -T failed'
  stop checks

  write_file tools/1.sh <<'END'
#!/usr/bin/env bash
set -euo pipefail
key=$(awslocal kms create-key --output text --query KeyMetadata.KeyId)
aws kms create-alias --target-key-id "$key" --alias-name alias/shell
aws --endpoint-url http://localstack:4566 kms describe-key --key-id alias/shell | jq -e .KeyMetadata.Enabled
curl -sf http://localhost:4566/_localstack/health | python3 -m json.tool
openssl crl2pkcs7 -nocrl -certfile /etc/ssl/certs/ca-certificates.crt -out /dev/null
echo 'tools: shell script finished'
END
  write_file tools/2.py <<'END'
#!/usr/bin/env python3
import boto3

kms = boto3.client("kms", endpoint_url="http://localhost:4566")
kms.create_alias(AliasName="alias/python", TargetKeyId=kms.describe_key(KeyId="alias/shell")["KeyMetadata"]["KeyId"])
END
  start tools --network=none --add-host localstack:127.0.0.1 --env DEFAULT_REGION=eu-west-1 \
    --volume "$work/tools:/etc/localstack/init/ready.d"
  expect 'tools: shell script finished' "$(logs tools)"
  expect_no deprecated "$(logs tools)"
  expect 'arn:aws:kms:eu-west-1:.*:alias/python' "$(inside tools awslocal kms list-aliases)"

  # The clients follow the port, work for any user, and prefer the user's variables.
  start port --network=none --env KEYRUM_PORT=5000 --user 1234
  expect 'arn:aws:kms:us-east-1:000000000000:' "$(inside port aws kms create-key)"
  expect 'arn:aws:kms:eu-west-1:444455556666:' "$(inside port env AWS_DEFAULT_REGION=eu-west-1 \
    AWS_ACCESS_KEY_ID=444455556666 AWS_SECRET_ACCESS_KEY=test aws kms create-key)"
}

has_run_twice() {
  [[ $(inside "$1" cat /tmp/runs | wc -l) == 2 ]] && is_healthy "$1"
}

test_restart_action() {
  local key restart=(4566 /_localstack/health --header 'Content-Type: application/json' --data '{"action":"restart"}')
  write_file count/count.sh <<<'echo >>/tmp/runs'
  start disposable --volume "$work/count:/etc/localstack/init/ready.d"
  create_key disposable >/dev/null
  expect 200 "$(status disposable "${restart[@]}")"
  wait_for 'the init script to run again' has_run_twice disposable
  expect '"Keys":\[\]' "$(kms disposable 4566 ListKeys)"

  new_volume
  start default --volume "$volume:/var/lib/keyrum"
  new_volume
  start flag --volume "$volume:/keys" -- --data /keys/new
  for name in default flag; do
    key=$(create_key $name)
    expect 200 "$(status $name "${restart[@]}")"
    wait_for "container $name to be healthy" is_healthy $name
    expect "$key" "$(kms $name 4566 ListKeys)"
  done
}

test_local_kms() {
  local id=5be2a410-77c3-4f09-9d2e-c41b60f8a3d7
  start defaults --env PORT=http
  expect 'Local KMS started on 0.0.0.0:8080' "$(logs defaults)"
  expect 405 "$(status defaults 8080 /)"
  expect 'arn:aws:kms:eu-west-2:111122223333:' "$(kms defaults 8080 CreateKey us-west-2)"
  expect 'arn:aws:kms:us-east-1:000000000000:' "$(kms defaults 4566 CreateKey)"

  write_file seed.yaml <<END
Keys:
  Symmetric:
    Aes:
      - Metadata:
          KeyId: $id
        BackingKeys:
          - 000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f
END
  start seeded --volume "$work/seed.yaml:/init/seed.yaml:ro" -p 127.0.0.1::8081 --env PORT=8081 \
    --env KMS_REGION=ca-central-1 --env KMS_ACCOUNT_ID=777788889999
  expect "arn:aws:kms:ca-central-1:777788889999:key/$id" "$(kms seeded 8081 ListKeys)"

  start off --network=none --env KEYRUM_LOCAL_KMS_PORT=off
  expect_no 'Local KMS started' "$(logs off)"

  start own --env KEYRUM_PORT=4566,8080
  expect 'arn:aws:kms:us-east-1:000000000000:' "$(kms own 8080 CreateKey)"

  start shared --env PORT=4599
  expect 'arn:aws:kms:eu-west-2:111122223333:' "$(kms shared 4599 CreateKey us-west-2)"
  health_check shared >/dev/null || fail 'the health check failed'

  start provider --volume "$work/seed.yaml:/init/seed.yaml:ro" --env KMS_PROVIDER=local-kms \
    --env DEFAULT_REGION=eu-west-1
  expect "arn:aws:kms:eu-west-1:000000000000:key/$id" "$(kms provider 4566 ListKeys eu-west-1)"

  write_file invalid.yaml <<<'Keys: [{'
  start lenient --network=none --volume "$work/invalid.yaml:/init/seed.yaml:ro" --env SERVICES=kms
  expect 'warning: ignoring the seed file /init/seed.yaml' "$(logs lenient)"
  create strict --network=none --volume "$work/invalid.yaml:/init/seed.yaml:ro"
  engine start "$prefix-strict" >/dev/null
  wait_for 'the container with an invalid seed file to exit' has_exited strict
}

# Checks that a key outlives its container. Arguments: MOUNT_POINT [OPTION]...
keeps_keys() {
  local key
  new_volume
  start "first${#volumes[@]}" --volume "$volume:$1" "${@:2}"
  key=$(create_key "first${#volumes[@]}")
  stop "first${#volumes[@]}"
  start "second${#volumes[@]}" --volume "$volume:$1" "${@:2}"
  expect "$key" "$(kms "second${#volumes[@]}" 4566 ListKeys)"
  stop "second${#volumes[@]}"
}

test_volumes() {
  keeps_keys /var/lib/keyrum --env KEYRUM_PORT=tcp://10.0.0.1:4566
  keeps_keys /data --env KMS_REGION=eu-west-2

  # Without a setting of local-kms, a volume at /data stays untouched.
  new_volume
  start unrelated --network=none --volume "$volume:/data"
  expect 'set KMS_DATA_PATH=/data' "$(logs unrelated)"
  expect_no keyrum "$(inside unrelated ls /data)"

  # A volume at /data that Keyrum's own settings use does not become the data directory.
  new_volume
  start audit --network=none --volume "$volume:/data" --env KEYRUM_AUDIT=/data/audit --env KMS_REGION=eu-west-2
  expect_no keyrum "$(inside audit ls /data)"
}

# Checks that a container fails to start and logs the expected error. Arguments: NAME PATTERN [OPTION]...
fails_to_start() {
  create "$1" --network=none "${@:3}"
  engine start "$prefix-$1" >/dev/null
  wait_for "container $1 to exit" has_exited "$1"
  [[ $(engine inspect --format '{{.State.ExitCode}}' "$prefix-$1") != 0 ]] || fail "container $1 exited with status 0"
  # The container engine may write the last log lines after the container has exited.
  wait_for "container $1 to log: $2" has_logged "$1" "$2"
}

test_startup_errors() {
  new_volume
  start owner --network=none --volume "$volume:/var/lib/keyrum"
  stop owner
  fails_to_start stranger 'it is owned by user 0, and this process runs as user 1234' \
    --user 1234 --volume "$volume:/var/lib/keyrum"
  fails_to_start variable 'port was set by KEYRUM_PORT' --env KEYRUM_PORT=x
  fails_to_start taken 'cannot listen on 0.0.0.0:4566' --env KEYRUM_PORT=4566,4566
}

has_compose() {
  [[ ${engine[0]} == docker ]] && docker compose version >/dev/null 2>&1
}

# Starts an edited copy of a Compose file, with this image and a free port. Arguments: FILE [SED_SCRIPT]
compose_up() {
  sed -E -e "s|image: .*|image: $tag|" -e 's|"127.0.0.1:[0-9]+:|"127.0.0.1::|' -e "${2-}" \
    "$(dirname "$0")/../../cluster-config/compose/$1" >"$work/compose.yaml"
  compose up --detach
}

# Runs `keyrum` in a container, and saves its output for `fail`. Arguments: NAME ARGUMENT...
succeeds() {
  "${engine[@]}" exec "$prefix-$1" keyrum "${@:2}" >"$work/log" 2>&1
}

test_compose_with_one_container() {
  local key
  compose_up one-container/compose.yaml
  wait_for 'the container' is_ready keyrum-1
  key=$(create_key keyrum-1)

  compose down
  compose_up one-container/compose.yaml
  wait_for 'the second container' is_ready keyrum-1
  expect "$key" "$(kms keyrum-1 4566 ListKeys)"

  succeeds keyrum-1 fault outage us-east-1 || fail 'keyrum fault outage failed'
  expect ServiceUnavailable "$(kms keyrum-1 4566 ListKeys us-east-1)"
  succeeds keyrum-1 test reset || fail 'keyrum test reset failed'
  expect '"Keys":\[\]' "$(kms keyrum-1 4566 ListKeys us-east-1)"
}

test_compose_with_six_nodes() {
  compose_up compose.yaml
  wait_for "the cluster's status in a node's container" succeeds eu-west-1-2-1 cluster status --check

  ! compose_up compose.yaml 's/id = 3/id = 4/' 2>/dev/null || fail 'a topology with other nodes was accepted'
  wait_for 'the reason for rejecting the topology' has_logged bundles-1 'the topology lists .*us-east-1/4'

  # The nodes must use the new account, and the endpoint must reach them on their new port.
  compose_up compose.yaml 's/test_clock = true/account = "111122223333"/; s/admin = 4801/admin = 4802/'
  wait_for 'the edited cluster' succeeds endpoint-1 cluster status --check
  wait_for 'the endpoint' succeeds endpoint-1 health
  expect 'arn:aws:kms:eu-west-1:111122223333:' "$(kms endpoint-1 4599 CreateKey eu-west-1)"
}

# Prints the files that a container needs to run /bin/true.
probe_files() {
  echo /bin/true
  ldd /bin/true | grep -o '/[^ ]*'
}

if ! has_compose; then
  echo 'try.sh: skipping the Compose tests, which need Docker and "docker compose"' >&2
  [[ $* != *compose_* ]] || exit 77
  for name in $(compgen -A function test_compose_); do
    unset -f "$name"
  done
fi

tests=("$@")
(($#)) || mapfile -t tests < <(compgen -A function test_ | cut -c6-)
for name in "${tests[@]}"; do
  declare -F "test_$name" >/dev/null || fail "there is no test named $name"
done

if ! probe_files | cut -c2- | tar --create --dereference --directory=/ --files-from=- | engine import - "$prefix" >/dev/null ||
  ! engine run --rm "${limits[@]}" -p 127.0.0.1::4566 "$prefix" /bin/true; then
  echo 'try.sh: skipping the image tests, because this machine cannot start containers' >&2
  exit 77
fi

tag=$(engine load --quiet --input "$archive" | sed -n 's/^Loaded image[^:]*: *//p' | head -1 | cut -d, -f1)
image=$(engine image inspect --format '{{.Id}}' "$tag")
variant=default
[[ $tag != *slim ]] || variant=slim

for name in "${tests[@]}"; do
  printf '== %s image: %s (after %d s)\n' "$variant" "$name" "$SECONDS"
  "test_$name"
  remove_containers
  rm -f "$work/log"
done

echo "try.sh: the $variant image passed ${#tests[@]} tests in $SECONDS s"

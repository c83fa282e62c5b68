#!/bin/sh
# Starts `keyrum dev` in a container. Translates the settings of LocalStack and local-kms to Keyrum's, and warns about
# unsupported ones. Keyrum's own variables and flags always take precedence.
set -euf

say() {
  echo "keyrum: $*" >&2
}

# LocalStack also accepts each of its variables with the prefix LOCALSTACK_.
for name in AWS_DEFAULT_REGION DEBUG DEFAULT_REGION EDGE_PORT EXTRA_CORS_ALLOWED_ORIGINS GATEWAY_LISTEN PERSISTENCE \
  SERVICES; do
  eval "value=\${LOCALSTACK_$name-}"
  [ -z "${value-}" ] || eval "$name=\$value"
done

case ${1-} in
  '' | -*) ;;
  *) exec "$@" ;;
esac

# Succeeds if the arguments for `keyrum dev` contain a flag. Arguments: FLAG [ARGUMENT]...
has_flag() {
  flag=$1
  shift
  for argument; do
    case $argument in
      --) break ;;
      "$flag" | "$flag"=*) return 0 ;;
    esac
  done
  return 1
}

# Succeeds if a volume is mounted `above` or `below` a path. The path itself counts as both. Also succeeds if the mount
# table cannot be read. Arguments: DIRECTION PATH
has_mount() {
  status=0
  direction=$1 path="$(readlink -f -- "$2")/" awk '
    $5 != "/" {
      # The table has octal escapes for spaces and some other characters.
      count = split($5, parts, /\\/)
      point = parts[1]
      for (i = 2; i <= count; i++) {
        code = substr(parts[i], 1, 1) * 64 + substr(parts[i], 2, 1) * 8 + substr(parts[i], 3, 1)
        point = point sprintf("%c", code) substr(parts[i], 4)
      }
      if (ENVIRON["direction"] == "above" && index(ENVIRON["path"], point "/") == 1) found = 1
      if (ENVIRON["direction"] == "below" && index(point "/", ENVIRON["path"]) == 1) found = 1
    }
    END { exit !found }' /proc/self/mountinfo || status=$?
  [ $status != 1 ] || [ ! -r /proc/self/mountinfo ]
}

# Succeeds if a path, which need not exist yet, is on a volume.
mounted() {
  path=$1
  until [ -e "$path" ]; do
    path=$(dirname -- "$path")
  done
  has_mount above "$path"
}

# Succeeds if a volume is mounted at a path or anywhere below it.
contains_volume() {
  [ -e "$1" ] && has_mount below "$1"
}

# Empties a data directory, except for the entries that contain a volume. If one of those is a Region, it needs the
# cluster's other files, so nothing is deleted.
erase_data() (
  set +f
  for key in "$1"/*/domain.key; do
    ! contains_volume "${key%/*}" || exit 0
  done
  for entry in "$1"/* "$1"/.[!.]* "$1"/..?*; do
    contains_volume "$entry" || rm -rf -- "$entry"
  done
)

is_persistent() {
  case ${PERSISTENCE:-0} in
    0 | [Ff]alse | no | off) return 1 ;;
  esac
}

is_port() {
  case $1 in
    '' | *[!0-9]* | 0* | ??????*) return 1 ;;
  esac
  [ "$1" -le 65535 ]
}

# Prints the items of a comma-separated list, separated by spaces.
items() {
  echo "$1" | tr , ' '
}

# Ports. If a Service is named keyrum, Kubernetes sets KEYRUM_PORT to a tcp:// URL. Use the default ports in that case.
case ${KEYRUM_PORT-} in
  '' | tcp://*) export KEYRUM_PORT=4566,4599 ;;
esac
# local-kms is often run with PORT=4599, which then belongs to it.
[ "$KEYRUM_PORT,${PORT-},${KEYRUM_LOCAL_KMS_PORT-}" != 4566,4599,4599, ] || KEYRUM_PORT=4566
is_port "${EDGE_PORT-}" || EDGE_PORT=
# GATEWAY_LISTEN entries are HOST:PORT or :PORT. Use only the port, because KEYRUM_BIND sets the address.
for listen in $(items "${GATEWAY_LISTEN-}") $EDGE_PORT; do
  case ,$KEYRUM_PORT, in
    *,"${listen##*:}",*) ;;
    *) export KEYRUM_PORT="$KEYRUM_PORT,${listen##*:}" ;;
  esac
done

case ${KEYRUM_LOCAL_KMS_PORT-} in
  off) unset KEYRUM_LOCAL_KMS_PORT ;;
  '' | tcp://*)
    export KEYRUM_LOCAL_KMS_PORT=8080
    ! is_port "${PORT-}" || KEYRUM_LOCAL_KMS_PORT=$PORT
    ;;
esac

# Prints the volume in which local-kms would keep its data, or fails if there is none. The arguments are those for
# `keyrum dev`.
local_kms_volume() {
  [ -n "${KEYRUM_LOCAL_KMS_PORT-}" ] || return 1
  volume=${KMS_DATA_PATH:-${DATA_PATH-}}
  if [ -z "$volume" ]; then
    volume=/data
    # A volume that Keyrum's own settings refer to has another purpose, such as holding a seed file.
    ! { env | grep ^KEYRUM_; printf '%s\n' "$@"; } | grep -Eq '(^|=)/?data(/|$)' || return 1
    # /data is a common mount point, so it counts only together with another setting of local-kms.
    if [ ! -e /init/seed.yaml ] && ! env | grep -Eq '^KMS_(REGION|ACCOUNT_ID|SEED_PATH)='; then
      ! mounted $volume || say "keys are not kept in the volume at $volume; set KMS_DATA_PATH=$volume to keep them there"
      return 1
    fi
  fi
  mounted "$volume" || return 1
  if ! (umask 077 && mkdir -p -- "$volume/keyrum" && touch -- "$volume/keyrum") 2>/dev/null; then
    say "cannot write to $volume/keyrum, so keys are not kept in that volume"
    return 1
  fi
  echo "$volume"
}

# The data directory.
own=/var/lib/keyrum
case ${KEYRUM_EPHEMERAL-} in
  0 | false | no | off) unset KEYRUM_EPHEMERAL ;;
esac
if [ -n "${KEYRUM_EPHEMERAL-}" ]; then
  unset KEYRUM_DATA
elif [ "${KEYRUM_DATA:=$own}" = $own ] && ! mounted $own; then
  if [ "${PERSISTENCE:-0}" != 0 ] && mounted /var/lib/localstack; then
    KEYRUM_DATA=/var/lib/localstack/keyrum
  elif volume=$(local_kms_volume "$@"); then
    KEYRUM_DATA=$volume/keyrum
  elif ! is_persistent; then
    # Without a volume, a restarted container starts with no data, as LocalStack does.
    erase_data $own
  fi
  export KEYRUM_DATA
fi

# Prints the path of the data directory. The arguments are those for `keyrum dev`.
data_directory() {
  directory=${KEYRUM_DATA:-$own} previous=
  for argument; do
    case $previous,$argument in
      *,--) break ;;
      --data,*) directory=$argument ;;
      *,--data=*) directory=${argument#--data=} ;;
    esac
    previous=$argument
  done
  echo "$directory"
}

# LocalStack's restart action may delete only data that is neither on a volume nor meant to persist.
data=$(data_directory "$@")
if ! mounted "$data" && ! contains_volume "$data"; then
  if is_persistent; then
    say "without a volume, PERSISTENCE keeps data only until this container is removed; mount one at $data"
  else
    export KEYRUM_DISPOSABLE="${KEYRUM_DISPOSABLE:-1}"
  fi
fi

# LocalStack starts with any name as its Region. Unset an invalid one, so that init scripts do not sign for it.
for name in AWS_DEFAULT_REGION DEFAULT_REGION AWS_REGION; do
  eval "value=\${$name-}"
  if [ -n "$value" ] && ! echo "$value" | grep -Eqx '([a-z0-9]+-){2,}[0-9]{1,2}'; then
    say "ignoring $name=$value, which is not a Region name such as us-east-1"
    unset $name
  fi
done
region=${AWS_DEFAULT_REGION:-${DEFAULT_REGION:-${AWS_REGION-}}}
[ -z "$region" ] || export KEYRUM_DEFAULT_REGION="${KEYRUM_DEFAULT_REGION:-$region}"

# Succeeds if the container has a variable, an init script or a mount that only LocalStack reads.
is_localstack() {
  env | grep -Eq '^(SERVICES|GATEWAY_LISTEN|EDGE_PORT|PERSISTENCE|KMS_PROVIDER|ENFORCE_IAM|LOCALSTACK_[A-Z_]+)=' ||
    [ -n "$(find /etc/localstack/init /docker-entrypoint-initaws.d ! -type d 2>/dev/null)" ] ||
    mounted /etc/localstack/init/ready.d || mounted /var/lib/localstack || [ -e /var/run/docker.sock ]
}

# LocalStack starts whatever /init/seed.yaml contains. A seed file that the user has named must still be valid.
if ! env | grep -Eq '^(KEYRUM_SEED_FILE|KMS_SEED_PATH|SEED_PATH)=.' &&
  ! has_flag --seed-file "$@" && is_localstack; then
  export KEYRUM_IGNORE_INVALID_SEED="${KEYRUM_IGNORE_INVALID_SEED:-1}"
fi

# Old versions of LocalStack can run local-kms behind their own port, and then load its seed file.
if [ "${KMS_PROVIDER-}" = local-kms ] && [ -f /init/seed.yaml ]; then
  export KEYRUM_SEED_FILE="${KEYRUM_SEED_FILE:-/init/seed.yaml}"
fi

case ${DEBUG-0} in
  0 | '' | false) ;;
  *) export KEYRUM_LOG="${KEYRUM_LOG:-info}" ;;
esac

# Accept only exact origins. With a wildcard, any web page that the user opens could use and delete every key.
if [ -z "${KEYRUM_ALLOW_ORIGIN-}" ]; then
  for origin in $(items "${EXTRA_CORS_ALLOWED_ORIGINS-}"); do
    if echo "$origin" | grep -Eqx 'https?://[a-z0-9.-]+(:[0-9]+)?/?'; then
      export KEYRUM_ALLOW_ORIGIN="${KEYRUM_ALLOW_ORIGIN:+$KEYRUM_ALLOW_ORIGIN,}${origin%/}"
    else
      say "ignoring $origin in EXTRA_CORS_ALLOWED_ORIGINS; name each origin, such as http://localhost:3000"
    fi
  done
fi

if [ -z "${KEYRUM_FORWARD-}" ] && ! has_flag --forward "$@"; then
  for service in $(items "${SERVICES-}"); do
    case ${service%%:*} in
      iam | kms | resourcegroupstaggingapi | sts) ;;
      *) say "ignoring ${service%%:*} in SERVICES; Keyrum provides only iam, kms, resourcegroupstaggingapi and sts." \
        'To send other services to another emulator, set KEYRUM_FORWARD to its URL' ;;
    esac
  done
fi

scripts=/etc/localstack/init
if [ -z "${KEYRUM_INIT-}" ] && ! has_flag --init "$@"; then
  # Each directory is prepended, so the scripts in ready.d run first.
  for directory in /docker-entrypoint-initaws.d $scripts/ready.d; do
    [ ! -d "$directory" ] || set -- --init "$directory" "$@"
  done
fi
for stage in boot start shutdown; do
  [ -z "$(ls $scripts/$stage.d 2>/dev/null)" ] || say "ignoring $scripts/$stage.d; Keyrum runs only scripts in ready.d"
done

exec keyrum dev "$@"

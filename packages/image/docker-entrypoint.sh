#!/bin/sh
# Starts `keyrum dev` in a container. Translates LocalStack's settings to Keyrum's, and warns about unsupported ones.
set -eu

say() {
  echo "keyrum: $*" >&2
}

# LocalStack also accepts each of its variables with the prefix LOCALSTACK_.
for name in AWS_DEFAULT_REGION DEBUG DEFAULT_REGION GATEWAY_LISTEN PERSISTENCE SERVICES; do
  eval "value=\${LOCALSTACK_$name-}"
  [ -z "$value" ] || eval "$name=\$value"
done

case ${1-} in
  '' | -*) set -- keyrum dev "$@" ;;
  *) exec "$@" ;;
esac

# Succeeds if a volume is mounted at the given path or at one of its parents.
mounted() {
  awk -v path="$1/" '$5 != "/" && index(path, $5 "/") == 1 { found = 1 } END { exit !found }' /proc/self/mountinfo
}

own=/var/lib/keyrum
case ${KEYRUM_EPHEMERAL-} in
  0 | false | no | off) unset KEYRUM_EPHEMERAL ;;
esac
if [ -n "${KEYRUM_EPHEMERAL-}" ]; then
  unset KEYRUM_DATA
elif [ "${KEYRUM_DATA:=$own}" = $own ] && ! mounted $own; then
  if [ "${PERSISTENCE:-0}" != 0 ] && mounted /var/lib/localstack; then
    KEYRUM_DATA=/var/lib/localstack/keyrum
  else
    # Without a volume, a restarted container starts with no data, as LocalStack does.
    rm -rf ${own:?}/*
    [ "${PERSISTENCE:-0}" = 0 ] || say "PERSISTENCE has no effect without a volume; mount one at $own to keep data"
  fi
  export KEYRUM_DATA
fi

# Choose the Regions only on the first start. Later starts use the Regions in the existing data directory.
region=${AWS_DEFAULT_REGION:-${DEFAULT_REGION:-${AWS_REGION-}}}
if [ -n "$region" ] && [ -z "${KEYRUM_REGIONS-}" ] && [ ! -e "${KEYRUM_DATA-}/cluster.json" ]; then
  KEYRUM_REGIONS=$region
  for other in us-east-1 eu-west-1; do
    [ "$other" = "$region" ] || KEYRUM_REGIONS=$KEYRUM_REGIONS,$other
  done
  export KEYRUM_REGIONS
fi

# If a Service is named keyrum, Kubernetes sets KEYRUM_PORT to a tcp:// URL. Use the default ports in that case.
case ${KEYRUM_PORT-} in
  '' | tcp://*) export KEYRUM_PORT=4566,4599 ;;
esac
# GATEWAY_LISTEN entries are HOST:PORT or :PORT. Use only the port, because KEYRUM_BIND sets the address.
for listen in $(echo "${GATEWAY_LISTEN-}" | tr , ' '); do
  case ,$KEYRUM_PORT, in
    *,"${listen##*:}",*) ;;
    *) export KEYRUM_PORT="$KEYRUM_PORT,${listen##*:}" ;;
  esac
done

case ${DEBUG-0} in
  0 | '' | false) ;;
  *) export KEYRUM_LOG="${KEYRUM_LOG:-info}" ;;
esac

for service in $(echo "${SERVICES-}" | tr , ' '); do
  case ${service%%:*} in
    kms | sts) ;;
    *) say "ignoring ${service%%:*} in SERVICES; Keyrum provides only kms and sts" ;;
  esac
done

scripts=/etc/localstack/init
[ -n "${KEYRUM_INIT-}" ] || [ ! -d $scripts/ready.d ] || export KEYRUM_INIT=$scripts/ready.d
for stage in boot start shutdown; do
  [ -z "$(ls $scripts/$stage.d 2>/dev/null)" ] || say "ignoring $scripts/$stage.d; Keyrum runs only scripts in ready.d"
done

exec "$@"

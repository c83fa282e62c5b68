#!/usr/bin/env bash
# Pushes the image archives of all architectures to a registry, as one multi-architecture image for each variant.
#
# Usage: packages/image/publish.sh REPOSITORY VERSION DIRECTORY
#
# REPOSITORY is a name such as ghcr.io/owner/keyrum, and DIRECTORY holds the archives from `make dist`. Needs podman,
# logged in to the registry. A pre-release version, such as 1.1.0-rc.1, does not move the tags `latest` and `slim`.
set -euo pipefail

fail() {
  printf 'publish.sh: %s\n' "$1" >&2
  exit 1
}

[[ $# == 3 ]] || fail 'usage: packages/image/publish.sh REPOSITORY VERSION DIRECTORY'
repository=${1,,} version=$2 directory=$3
list=localhost/keyrum-publish-$$
trap 'podman manifest rm "$list" >/dev/null 2>&1 || true' EXIT

for archive in "$directory/keyrum-$version"-{image,slim}-linux-x86_64.tar; do
  [[ -f $archive ]] || fail "$archive is missing"
done

# Pushes one variant. Arguments: ARCHIVE_KIND VERSION_TAG MOVING_TAG
publish() {
  local archive tag tags=("$2")
  # The version's tag is pushed last, so it marks a finished variant. A rerun may have fewer architectures.
  [[ $version == *-* ]] || tags=("$3" "$2")
  if podman manifest inspect "$repository:$2" >/dev/null 2>&1; then
    echo "publish.sh: $repository:$2 is already published"
    return
  fi

  podman manifest create "$list" >/dev/null
  for archive in "$directory/keyrum-$version-$1"-linux-{x86_64,aarch64}.tar; do
    [[ -f $archive ]] || { echo "publish.sh: $archive is missing, so its architecture is left out" >&2; continue; }
    podman manifest add "$list" "docker-archive:$archive" >/dev/null
  done
  for tag in "${tags[@]}"; do
    # The OCI format has no HEALTHCHECK, so keep Docker's format.
    podman manifest push --quiet --all --format v2s2 "$list" "docker://$repository:$tag"
    echo "publish.sh: pushed $repository:$tag"
  done
  podman manifest rm "$list" >/dev/null
}

publish image "$version" latest
publish slim "$version-slim" slim

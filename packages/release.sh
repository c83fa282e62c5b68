#!/usr/bin/env bash
# The steps of a release (docs/development/release.md). .github/workflows/release.yml calls the first three.
set -euo pipefail

usage='usage: packages/release.sh STEP
  build                              prepares a runner of GitHub Actions, and runs "make dist"
  test DIRECTORY [IMAGE_TEST]...     copies the packages of "make dist" to DIRECTORY, if all of them serve requests
  publish DESTINATION DIRECTORY      publishes the packages in DIRECTORY to pypi, npm, images or github
  reserve-npm SCOPE OWNER/REPOSITORY publishes an empty version of each npm package, for trusted publishing
  name-image OWNER/REPOSITORY        changes the image in the manual and the example files to the published one
  rehearse                           runs all steps but the first against registries on loopback'

packages=$(cd "$(dirname "$0")" && pwd)
target=${CARGO_TARGET_DIR:-${packages%/*}/target}
tools=$target/publishing
awscli=awscli==1.46.3 boto3=boto3==1.45.15 twine=twine==7.0.0
export PYTHONDONTWRITEBYTECODE=1

fail() {
  printf 'release.sh: %s\n' "$1" >&2
  exit 1
}

# Installs Python packages into a virtual environment, and puts it on the PATH.
use_tools() {
  [[ -x $tools/bin/pip ]] || python3 -m venv "$tools"
  unset PYTHONPATH
  "$tools/bin/pip" install --quiet --disable-pip-version-check "$@"
  PATH=$tools/bin:$PATH
}

build() {
  cd "$packages/.."
  # Python rejects most other suffixes, and reads 1.1.0-1 as a version after 1.1.0.
  local version pattern='^[0-9]+\.[0-9]+\.[0-9]+(-(alpha|beta|rc)\.[0-9]+)?$'
  version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
  [[ $version =~ $pattern ]] || fail "cannot publish the version $version; use a form such as 1.1.0 or 1.1.0-rc.1"
  [[ ${GITHUB_REF-} != refs/tags/* || $GITHUB_REF == "refs/tags/v$version" ]] ||
    fail "$GITHUB_REF does not match the version in Cargo.toml; push the tag v$version"

  # Use the tested compiler, because binary.sh depends on the format of its symbols.
  RUSTUP_TOOLCHAIN=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
  export RUSTUP_TOOLCHAIN
  rustup toolchain install "$RUSTUP_TOOLCHAIN" --no-self-update --profile minimal --component llvm-tools
  if [[ $(uname -s) == Linux ]]; then
    sudo apt-get update -q
    sudo apt-get install -qy debian-archive-keyring
  fi
  make dist
}

test_packages() {
  local directory=$1 variant as_root=(env)
  shift
  use_tools "$boto3"
  python3 "$packages/try.py" archive python npm

  if [[ $(uname -s) == Linux ]]; then
    [[ $EUID == 0 ]] || as_root=(sudo env)
    "${as_root[@]}" CARGO_TARGET_DIR="$target" "$tools/bin/python3" -B "$packages/try.py" debian
    for variant in image slim; do
      "$packages/image/try.sh" "$target"/dist/keyrum-*-"$variant"-*.tar "$@"
    done
  fi

  mkdir -p "$directory"
  cp "$target"/dist/keyrum[-_][0-9]* "$directory"
}

publish() {
  [[ $1 != pypi ]] || use_tools "$twine"
  python3 "$packages/publish.py" "$@"
}

# npm accepts a trusted publisher only for a package that exists. It also makes a package's first version `latest`,
# even if that is a pre-release.
reserve_npm() {
  local name names=("@${1#@}"/keyrum-{linux,darwin}-{x64,arm64} keyrum)
  make_work_directory
  for name in "${names[@]}"; do
    printf '{"name": "%s", "version": "0.0.0", "description": "Awaits the first release of Keyrum"}\n' "$name" \
      >"$work/package.json"
    if npm view "$name" name >/dev/null 2>&1; then
      echo "$name was published before. Continue only if 'npm owner ls $name' lists you."
    else
      npm publish "$work" --access=public --loglevel=warn
    fi
  done

  echo 'The packages exist. Run these commands less than two days before you push the first tag:'
  for name in "${names[@]}"; do
    echo "npm trust github $name --repository $2 --file release.yml --environment release --allow-publish"
  done
}

name_image() {
  local image file pattern='(^|[ "`])keyrum(:([0-9]+\.[0-9]|latest|slim))'
  [[ $1 =~ ^[A-Za-z0-9_-]+/[A-Za-z0-9._-]+$ ]] || fail "$1 is not the name of a GitHub repository; pass OWNER/REPOSITORY"
  image=${IMAGE_REGISTRY:-ghcr.io}/$(tr '[:upper:]' '[:lower:]' <<<"$1")

  cd "$packages/.."
  grep -rqIE "$pattern" docs cluster-config ||
    fail 'the examples already name a published image; to change it, revert that edit and run this step again'
  grep -rlIE "$pattern|ghcr.io/owner/repo" docs cluster-config | while read -r file; do
    sed -E -i.old -e "s#ghcr.io/owner/repo#$image#g" -e "s#$pattern#\1$image\2#g" "$file"
    rm "$file.old"
    echo "$file now names $image"
  done
}

rehearse() {
  local program wheel verdaccio=$tools/verdaccio-6.10.4
  [[ $EUID == 0 ]] || fail 'the rehearsal creates namespaces and switches users; run it as root'
  for program in docker-registry gh ip newuidmap podman runc; do
    command -v "$program" >/dev/null ||
      fail "$program was not found; run: apt-get install docker-registry gh iproute2 podman python3-venv runc uidmap"
  done

  use_tools "$boto3" "$twine" pypiserver==2.4.3 uv==0.14.1
  [[ -e $verdaccio/package-lock.json ]] ||
    npm install --prefix "$verdaccio" --ignore-scripts --no-audit --loglevel=error "verdaccio@${verdaccio##*-}"
  # The rehearsal's user has the system's Python, and PyYAML has a wheel for each version.
  for wheel in "$awscli" "$boto3"; do
    [[ -e $tools/wheels/${wheel/==/-}-py3-none-any.whl ]] ||
      pip --python /usr/bin/python3 download --quiet --dest "$tools/wheels" "$wheel"
  done
  PATH=$verdaccio/node_modules/.bin:$PATH

  # `make test-long` runs the images' other tests.
  make_work_directory
  "$packages/release.sh" test "$work/tested" size regions

  # Without a network or the caller's settings, nothing can reach a real registry. No process outlives the namespaces.
  env -i PATH="$PATH" HOME="$work" TMPDIR="$work" CARGO_TARGET_DIR="$target" PYTHONPATH="$packages" \
    unshare --net --pid --kill-child --mount-proc \
    bash -c 'ip link set lo up && python3 -B -m rehearsal "$@"; exit' - "$work"
}

make_work_directory() {
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
}

case ${1-}:$# in
build:1) build ;;
test:1) fail "$usage" ;;
test:*) test_packages "${@:2}" ;;
publish:3) publish "$2" "$3" ;;
reserve-npm:3) reserve_npm "$2" "$3" ;;
name-image:2) name_image "$2" ;;
rehearse:1) rehearse ;;
*) fail "$usage" ;;
esac

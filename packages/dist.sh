#!/usr/bin/env bash
# Makes the program as users get it, and the packages that carry it, in target/dist: `make dist`.
#
# The tools for it are installed into target/tools; a first run takes some minutes.
#
# With a binary as its argument, it packages that instead of building one. Such packages only test the packaging.
set -euo pipefail
cd "$(dirname "$0")/.."

fail() {
  printf 'make dist: %s\n' "$1" >&2
  exit 1
}

need() {
  command -v "$1" >/dev/null || fail "there is no $1; $2"
}

need cargo 'install a Rust toolchain (https://rustup.rs)'
need cc 'install a C compiler, such as with: apt-get install build-essential'
need npm 'install Node.js (https://nodejs.org)'
need python3 'install it, such as with: apt-get install python3-venv'

target=${CARGO_TARGET_DIR:-$PWD/target}
cargo_deb=3.8.0
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
machine=$(uname -m)
case $machine in
x86_64) cpu=x64 ;;
aarch64 | arm64) cpu=arm64 ;;
*) fail "no packages are made for $machine" ;;
esac
# Linux alone has a C library to be careful about, and Debian packages.
case $(uname -s) in
Linux)
  os=linux
  triple=$machine-unknown-linux-gnu
  wheel=manylinux_2_28_$machine
  build=(cargo zigbuild --target "$triple.2.28")
  nobody=(--owner=0 --group=0)
  checksum=(sha256sum)
  ;;
Darwin)
  os=darwin
  triple=${machine/arm64/aarch64}-apple-darwin
  wheel=macosx_11_0_$machine
  export MACOSX_DEPLOYMENT_TARGET=11.0
  build=(cargo build --target "$triple")
  nobody=(--uid 0 --gid 0)
  checksum=(shasum -a 256)
  ;;
*) fail "no packages are made on $(uname -s)" ;;
esac
name=keyrum-$version-$os-$machine

tools=$target/tools
if ! cmp -s packages/requirements.txt "$tools/requirements.txt"; then
  rm -rf "$tools"
  python3 -m venv "$tools" || fail 'Python cannot make environments here; on Debian: apt-get install python3-venv'
  "$tools/bin/pip" install --quiet --disable-pip-version-check --requirement packages/requirements.txt
  cp packages/requirements.txt "$tools"
fi
PATH=$tools/bin:$PATH
if [[ $os == linux && ! -x $tools/bin/cargo-deb ]]; then
  # Unoptimized, it is there in half the time.
  cargo install --quiet --debug --locked --no-default-features --root "$tools" "cargo-deb@$cargo_deb"
fi

binary=$target/$triple/dist/keyrum
if (($#)); then
  mkdir -p "${binary%/*}"
  # It may be a hard link into Cargo's cache.
  rm -f "$binary"
  strip -o "$binary" "$1"
else
  # They would replace the flags of .cargo/config.toml, without which there is no simulation.
  unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS
  "${build[@]}" --locked --profile dist --package keyrum
fi

if [[ $os == linux && $# == 0 ]]; then
  needs=$(objdump -T "$binary" | grep -o 'GLIBC_[0-9.]*' | sort -Vu | tail -1)
  [[ $(printf '%s\n' GLIBC_2.28 "$needs" | sort -V | tail -1) == GLIBC_2.28 ]] ||
    fail "$binary needs $needs, newer than the packages promise"
fi

# Cargo, too, has files in that folder.
out=$target/dist
mkdir -p "$out"
rm -rf "$out"/keyrum[-_][0-9]*
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cp "$binary" "$out/$name"

# What comes with it. The Debian package's list in crates/keyrum/Cargo.toml has these as files of target/release.
beside=${binary%/*}
python3 packages/notices.py "$triple" >"$beside/THIRD-PARTY-LICENSES"
mkdir -p "$beside/completions"
for shell in bash zsh fish; do
  "$binary" completions $shell >"$beside/completions/keyrum.$shell"
done

echo 'make dist: the archive'
mkdir "$work/$name"
cp -R "$binary" "$beside/THIRD-PARTY-LICENSES" "$beside/completions" LICENSE README.md CHANGELOG.md docs cluster-config \
  "$work/$name"
tar -czf "$out/$name.tar.gz" "${nobody[@]}" -C "$work" "$name"
(cd "$out" && "${checksum[@]}" "$name.tar.gz" >"$name.tar.gz.sha256")

if [[ $os == linux ]]; then
  echo 'make dist: the Debian package'
  cargo deb --quiet --no-build --no-strip --profile dist --target "$triple" --package keyrum --output "$out"
fi

# Without what their tests have installed.
tar -cf - --exclude node_modules --exclude '*.egg-info' --exclude __pycache__ -C clients python node |
  tar -xf - -C "$work"

echo 'make dist: the Python package'
sed -i.old "s/^version = .*/version = \"$version\"/" "$work/python/pyproject.toml"
pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$work" "$work/python"
# It is packed again with the program in it, for this platform.
wheel unpack --dest "$work" "$work"/keyrum-*.whl >/dev/null
inside=$work/keyrum-$version
mkdir -p "$inside/keyrum/bin"
cp "$binary" "$beside/THIRD-PARTY-LICENSES" LICENSE "$inside/keyrum/bin/"
sed -i.old -e "s/^Tag: .*/Tag: py3-none-$wheel/" -e 's/^Root-Is-Purelib: .*/Root-Is-Purelib: false/' \
  "$inside"/*.dist-info/WHEEL
rm "$inside"/*.dist-info/*.old
wheel pack --dest-dir "$out" "$inside" >/dev/null

echo 'make dist: the npm package'
mkdir -p "$work/node/bin"
cp "$binary" "$beside/THIRD-PARTY-LICENSES" "$work/node/bin/"
cp LICENSE "$work/node/"
(
  cd "$work/node"
  npm pkg set "version=$version" "os[0]=$os" "cpu[0]=$cpu" bin.keyrum=bin/keyrum
  npm pack --silent --pack-destination "$work" >/dev/null
)
mv "$work/keyrum-$version.tgz" "$out/keyrum-$version-npm-$os-$machine.tgz"

if [[ $os == linux && -x /bin/busybox && -x /bin/bash ]]; then
  echo 'make dist: the image'
  packages/image/build.sh "$binary" "$out/keyrum-$version-image-$os-$machine.tar"
fi

echo "make dist: in $out are"
(cd "$out" && du -h keyrum[-_][0-9]*)
if [[ $os == linux && ! -e $out/keyrum-$version-image-$os-$machine.tar ]]; then
  echo 'make dist: the container image is left out; it needs: apt-get install busybox bash' >&2
fi

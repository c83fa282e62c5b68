# shellcheck shell=bash disable=SC2034
# Describes this platform, and installs the packaging tools into target/tools. binary.sh and dist.sh source this file.

fail() {
  printf '%s: %s\n' "$0" "$1" >&2
  exit 1
}

need() {
  command -v "$1" >/dev/null || fail "$1 was not found; $2"
}

need cargo 'install a Rust toolchain (https://rustup.rs)'
need cc 'install a C compiler, for example with: apt-get install build-essential'
need python3 'install Python 3, for example with: apt-get install python3-venv'

target=${CARGO_TARGET_DIR:-$PWD/target}
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
machine=$(uname -m)
case $machine in
x86_64) cpu=x64 ;;
aarch64 | arm64) cpu=arm64 ;;
*) fail "cannot build packages for the architecture $machine; only x86-64 and ARM64 are supported" ;;
esac
# On Linux, zig links against glibc 2.28 so that the binary also runs on older distributions.
case $(uname -s) in
Linux)
  os=linux
  triple=$machine-unknown-linux-gnu
  wheel=manylinux_2_28_$machine
  build=(cargo-zigbuild rustc --target "$triple.2.28")
  # Fat LTO emits 3 MB of unwind tables, although binary.sh disables them.
  strip=(strip --remove-section=.eh_frame --remove-section=.eh_frame_hdr)
  nobody=(--owner=0 --group=0)
  checksum=(sha256sum)
  ;;
Darwin)
  os=darwin
  triple=${machine/arm64/aarch64}-apple-darwin
  wheel=macosx_11_0_$machine
  export MACOSX_DEPLOYMENT_TARGET=11.0
  build=(cargo rustc --target "$triple")
  strip=(strip)
  nobody=(--uid 0 --gid 0)
  checksum=(shasum -a 256)
  ;;
*) fail "cannot build packages on $(uname -s); only Linux and macOS are supported" ;;
esac
name=keyrum-$version-$os-$machine

tools=$target/tools
if ! cmp -s packages/requirements.txt "$tools/requirements.txt"; then
  rm -rf "$tools"
  python3 -m venv "$tools" || fail 'cannot create a Python virtual environment; on Debian: apt-get install python3-venv'
  "$tools/bin/pip" install --quiet --disable-pip-version-check --requirement packages/requirements.txt
  cp packages/requirements.txt "$tools"
fi
PATH=$tools/bin:$PATH

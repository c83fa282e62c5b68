#!/usr/bin/env bash
# Builds the binary that `make dist` packages and `make bench` measures, and prints its path. It still has its symbols.
#
# The build is profile-guided: train.py exercises an instrumented binary, and the same code is then compiled with the
# recorded profile. KEYRUM_PGO=0 skips that.
set -euo pipefail
cd "$(dirname "$0")/.."
exec 3>&1 >&2
source packages/platform.sh

# These variables would override the flags in .cargo/config.toml, which the simulator needs.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

# Builds with additional rustc flags, and sets `binary` to a copy in the directory $1.
#
# The builds may differ in nothing else. Any other setting changes the symbols, and LLVM silently ignores a profile
# whose symbols do not match.
compile() {
  binary=$target/$triple/$1/keyrum
  # Cargo strips the debug information by default, and zig then strips the symbols too.
  local link_flag=-Cstrip=none
  [[ $1 != dist-instrumented ]] || link_flag=
  shift
  # A panic aborts, and the packages have no symbols for a backtrace, so unwind tables are useless.
  "${build[@]}" --locked --profile dist --package keyrum --bin keyrum \
    --config "build.rustflags=[$(printf '"%s",' -Cforce-unwind-tables=no "$@")]" -- $link_flag
  mkdir -p "${binary%/*}"
  # Keep an identical copy, because a running search or benchmark starts its child processes from that file.
  cmp -s "$target/$triple/dist/keyrum" "$binary" || cp -f "$target/$triple/dist/keyrum" "$binary"
}

# Sets `profdata` to an llvm-profdata that can read the profiles of this rustc, or explains that there is none.
find_profdata() {
  local llvm
  llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
  for profdata in "$(rustc --print target-libdir)/../bin/llvm-profdata" "llvm-profdata-$llvm" llvm-profdata; do
    [[ $("$profdata" --version 2>/dev/null) != *"version $llvm."* ]] || return 0
  done
  echo "$0: building WITHOUT a profile, because no llvm-profdata of LLVM $llvm was found. Run" \
    "'rustup component add llvm-tools', or put conda-forge's llvm-tools=$llvm on the PATH."
  return 1
}

# Sets `profile` to the result of training `binary`. Reuses an earlier one, so that the same code gives the same binary.
train() {
  local profiles=$target/$triple/profiles
  profile=$profiles/$(cat "$binary" packages/train.py | "${checksum[@]}" | cut -c1-16).profdata
  [[ ! -e $profile ]] || return 0
  rm -rf "$profiles"
  pip install --quiet --disable-pip-version-check --constraint packages/image/requirements.txt boto3
  LLVM_PROFILE_FILE=$profiles/raw/%m.profraw python3 packages/train.py "$binary" ||
    fail 'the training failed; fix the error above, or set KEYRUM_PGO=0 to build without a profile'
  "$profdata" merge --output "$profile.partial" "$profiles/raw"
  mv "$profile.partial" "$profile"
}

keyrum_symbols() {
  grep -o '_R[0-9A-Za-z_]*[0-9]keyrum_[0-9A-Za-z_]*' | sort -u
}

[[ ${KEYRUM_PGO:-1} == [01] ]] || fail "KEYRUM_PGO is '$KEYRUM_PGO'; set it to 0 or 1"
if [[ ${KEYRUM_PGO:-1} == 1 ]] && find_profdata; then
  echo "$0: step 1 of 3: building an instrumented binary"
  # zig rejects the argument that links the profiler. This binary runs only here, so it needs no older glibc.
  compile dist-instrumented -Cprofile-generate -Clinker=cc
  echo "$0: step 2 of 3: training"
  train
  echo "$0: step 3 of 3: building with the profile"
  compile dist-pgo "-Cprofile-use=$profile"
  matching=$(comm -12 <(nm "$binary" | keyrum_symbols) <("$profdata" show --all-functions "$profile" | keyrum_symbols))
  [[ -n $matching ]] || fail 'the profile had no effect, because the two builds have different symbols; see compile()'
else
  compile dist-plain
fi
echo "$binary" >&3

# Keeps the compiled dependencies of .ci/run between fresh clones, in Cargo's build directory.

# Selects the cache for this lock file and compiler, and locks it until the script exits. If another run holds it, or it
# cannot be created, Cargo builds in the target directory.
use_build_cache() {
  local caches=${XDG_CACHE_HOME:-$HOME/.cache}/keyrum cache older
  cache=$caches/build-$({ cat Cargo.lock && rustc -vV; } | sha256sum | cut -c 1-16)

  # The last test fails if another run deleted the directory just before this one got its lock.
  if ! { mkdir -p "$cache" && exec 9<"$cache" && flock --nonblock 9 && [[ $cache -ef /dev/fd/9 ]]; }; then
    echo "$cache is in use or cannot be created, so this run builds without it"
    return
  fi
  export CARGO_BUILD_BUILD_DIR=$cache

  for older in "$caches"/build-*; do
    [[ $older == "$cache" ]] || flock --nonblock "$older" rm -rf "$older" || true
  done

  # Cargo judges the workspace's own packages by modification time, which says nothing about another clone.
  cargo clean --quiet --workspace
  cargo clean --quiet --workspace --release
}

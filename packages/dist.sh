#!/usr/bin/env bash
# Builds the optimized keyrum binary and all of its packages in target/dist. `make dist` runs this script.
#
# The first run installs the packaging tools into target/tools, which takes a few minutes.
#
# If you pass the path of a binary, the script packages it instead of building one. Use this only to test packaging.
# With `--wheel` as the first argument, it builds only the Python package.
set -euo pipefail
cd "$(dirname "$0")/.."

source packages/platform.sh

only_wheel=false
if [[ ${1-} == --wheel ]]; then
  only_wheel=true
  shift
fi

need npm 'install Node.js (https://nodejs.org)'
cargo_deb=3.8.0
if [[ $os == linux && $only_wheel == false && ! -x $tools/bin/cargo-deb ]]; then
  # A debug build of cargo-deb takes half the time.
  cargo install --quiet --debug --locked --no-default-features --root "$tools" "cargo-deb@$cargo_deb"
fi

unstripped=${1-$(packages/binary.sh)}
binary=$target/$triple/dist/keyrum
mkdir -p "${binary%/*}"
# Replace the old binary instead of overwriting it, because it may be a hard link into Cargo's cache.
# A binary of another profile may unwind.
[[ $# == 0 ]] || strip=(strip)
"${strip[@]}" -o "$binary.stripped" "$unstripped"
mv -f "$binary.stripped" "$binary"

if [[ $os == linux && $# == 0 ]]; then
  needs=$(objdump -T "$binary" | grep -o 'GLIBC_[0-9.]*' | sort -Vu | tail -1)
  [[ $(printf '%s\n' GLIBC_2.28 "$needs" | sort -V | tail -1) == GLIBC_2.28 ]] ||
    fail "$binary requires $needs, but the packages must run with glibc 2.28"
fi

# Cargo also uses target/dist, so remove only the old packages.
out=$target/dist
mkdir -p "$out"
rm -rf "$out"/keyrum[-_][0-9]*
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

cp "$binary" "$out/$name"

# Generate the license notices and shell completions. crates/keyrum/Cargo.toml lists them under target/release.
beside=${binary%/*}
python3 packages/notices.py "$triple" >"$beside/THIRD-PARTY-LICENSES"
mkdir -p "$beside/completions"
for shell in bash zsh fish; do
  "$binary" completions $shell >"$beside/completions/keyrum.$shell"
done

# Copy the client packages without the files that their tests generate.
tar -cf - --exclude node_modules --exclude '*.egg-info' --exclude __pycache__ -C clients python node |
  tar -xf - -C "$work"

# Show how to install by name. The repository hides that, because anybody can register a name until it is published.
sed -i.old '/^<!-- only in packages$/d; /^only in packages -->$/d' "$work"/{python,node}/README.md

# PyPI and npm show a README without the repository around it, so its links must be absolute.
if [[ -n ${GITHUB_REPOSITORY-} ]]; then
  url=https://github.com/$GITHUB_REPOSITORY
  sed -i.old "s|](\.\./\.\./|]($url/blob/v$version/|g" "$work"/{python,node}/README.md
  printf '\n[project.urls]\nSource = "%s"\n' "$url" >>"$work/python/pyproject.toml"
fi
rm "$work"/{python,node}/README.md.old

echo 'make dist: building the Python package'
sed -i.old "s/^version = .*/version = \"$version\"/" "$work/python/pyproject.toml"
pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$work" "$work/python"
# Repack the wheel with the binary inside, and tag it for this platform.
wheel unpack --dest "$work" "$work"/keyrum-*.whl >/dev/null
# Python spells a pre-release differently: 1.1.0-rc.1 becomes 1.1.0rc1.
inside=$(dirname "$work"/keyrum-*/keyrum-*.dist-info)
mkdir -p "$inside/keyrum/bin"
cp "$binary" "$beside/THIRD-PARTY-LICENSES" LICENSE "$inside/keyrum/bin/"
sed -i.old -e "s/^Tag: .*/Tag: py3-none-$wheel/" -e 's/^Root-Is-Purelib: .*/Root-Is-Purelib: false/' \
  "$inside"/*.dist-info/WHEEL
rm "$inside"/*.dist-info/*.old
wheel pack --dest-dir "$out" "$inside" >/dev/null
[[ $only_wheel == false ]] || exit 0

echo 'make dist: building the tar archive'
mkdir "$work/$name"
cp -R "$binary" "$beside/THIRD-PARTY-LICENSES" "$beside/completions" LICENSE "$work/$name"
python3 packages/manual.py "$work/$name"
tar -czf "$out/$name.tar.gz" "${nobody[@]}" -C "$work" "$name"
(cd "$out" && "${checksum[@]}" "$name.tar.gz" >"$name.tar.gz.sha256")

if [[ $os == linux ]]; then
  echo 'make dist: building the Debian package'
  cargo deb --quiet --no-build --no-strip --profile dist --target "$triple" --package keyrum --output "$out"
fi

echo 'make dist: building the npm package'
cp "$binary" "$beside/THIRD-PARTY-LICENSES" "$work/node/bin/"
cp LICENSE "$work/node/"
(
  cd "$work/node"
  npm pkg set "version=$version" "os[0]=$os" "cpu[0]=$cpu" bin.keyrum=bin/keyrum
  npm pack --silent --pack-destination "$work" >/dev/null
)
mv "$work/keyrum-$version.tgz" "$out/keyrum-$version-npm-$os-$machine.tgz"

if [[ $os == linux && -e /usr/share/keyrings/debian-archive-keyring.gpg ]] && command -v apt-get >/dev/null; then
  echo 'make dist: building the container images'
  packages/image/build.sh --slim "$binary" "$out/keyrum-$version-slim-$os-$machine.tar"
  packages/image/build.sh "$binary" "$out/keyrum-$version-image-$os-$machine.tar"
fi

echo "make dist: wrote these files to $out:"
(cd "$out" && du -h keyrum[-_][0-9]*)
if [[ $os == linux && ! -e $out/keyrum-$version-image-$os-$machine.tar ]]; then
  echo 'make dist: skipped the container images, which need Debian, or Ubuntu with debian-archive-keyring' >&2
fi

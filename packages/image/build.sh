#!/usr/bin/env bash
# Builds a container image from a keyrum binary, as an archive for `docker load`, `podman load` or `skopeo copy`.
#
# Usage: packages/image/build.sh [--slim] KEYRUM OUT.tar
#
# The slim image has Keyrum, BusyBox, bash and nc. The default image adds the tools that init scripts use.
#
# The script downloads Debian packages and Python wheels and unpacks them, so it needs neither root nor a container
# engine. It runs on Debian or Ubuntu. It copies THIRD-PARTY-LICENSES from the binary's directory, where `make dist`
# writes that file.
set -euo pipefail
shopt -s inherit_errexit
umask 022

fail() {
  printf 'build.sh: %s\n' "$1" >&2
  exit 1
}

variant=default
if [[ ${1-} == --slim ]]; then
  variant=slim
  shift
fi
[[ $# == 2 ]] || fail 'usage: packages/image/build.sh [--slim] KEYRUM OUT.tar'
[[ -f $1 && -x $1 ]] || fail "$1 is not an executable file; pass the path of the keyrum binary"
program=$(realpath "$1") out=$(realpath -m "$2")
[[ -w ${out%/*}/ ]] || fail "cannot write to the directory ${out%/*}"
here=$(cd "$(dirname "$0")" && pwd)

keyring=/usr/share/keyrings/debian-archive-keyring.gpg
command -v apt-get >/dev/null || fail 'apt-get was not found; build the image on Debian or Ubuntu'
[[ -e $keyring ]] || fail "$keyring is missing; install it with: apt-get install debian-archive-keyring"

# Health checks use `nc -z` and `wget -T`. Debian's BusyBox lacks the first and crashes on the second.
packages=(bash busybox libgcc-s1 netcat-openbsd)
if [[ $variant == default ]]; then
  python3 -m pip --version >/dev/null 2>&1 || fail 'pip was not found; install it with: apt-get install python3-pip'
  packages+=(coreutils diffutils findutils grep gzip mawk sed tar)
  packages+=(ca-certificates curl jq openssl python3 python3-yaml wget)
fi

case $(uname -m) in
  x86_64) architecture=amd64 ;;
  aarch64) architecture=arm64 ;;
  *) fail "cannot build an image for the architecture $(uname -m); only x86-64 and ARM64 are supported" ;;
esac
suite=${DEBIAN_SUITE:-bookworm}
# Give all files the time of the last commit instead of the time of the build.
date="@${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct 2>/dev/null || echo 0)}"

work=$(mktemp -d)
trap 'wait; rm -rf "$work"' EXIT
# When root runs apt, it downloads as the user _apt.
chmod 755 "$work"
root=$work/root
libraries=$root/usr/lib/$(uname -m)-linux-gnu

# Runs a program with the image's loader and libraries instead of this machine's.
with_image_libraries() {
  local loader=("$libraries"/ld-linux-*.so.?)
  "${loader[0]}" --inhibit-cache --library-path "$libraries" "$@"
}

# Downloads the Debian packages and their dependencies. Of this machine's apt settings, those for proxies still apply.
download_packages() {
  local apt=$work/apt
  mkdir -p "$apt"/{lists/partial,archives/partial,empty}
  touch "$apt/status"
  cat >"$apt/sources.list" <<END
deb [signed-by=$keyring] http://deb.debian.org/debian $suite main
deb [signed-by=$keyring] http://deb.debian.org/debian-security $suite-security main
END
  cat >"$apt/apt.conf" <<END
#clear APT::Update;
#clear APT::Default-Release;
#clear Acquire::IndexTargets::deb::DEP-11;
#clear Acquire::IndexTargets::deb::CNF;
APT { Install-Recommends "false"; Update::Error-Mode "any"; };
Acquire { Languages "none"; Retries "3"; };
Debug::NoLocking "true";
Dir { State "$apt"; State::status "$apt/status"; Cache "$apt"; };
Dir::Etc { sourcelist "$apt/sources.list"; sourceparts "$apt/empty"; preferencesparts "$apt/empty"; };
END
  apt-get -qq --config-file "$apt/apt.conf" update &&
    apt-get -qq --config-file "$apt/apt.conf" install --download-only "${packages[@]}" >/dev/null
}

# Unpacks the Debian packages without running their installation scripts, and keeps their copyright files.
unpack_packages() {
  local package name
  mkdir -p "$root"/{usr/{bin,lib,lib64},var/lib/dpkg/status.d}
  ln -s usr/{bin,lib,lib64,sbin} "$root/"
  ln -s bin "$root/usr/sbin"
  for package in "$work"/apt/archives/*.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar --extract --directory="$root" --keep-directory-symlink --no-same-owner
    # Vulnerability scanners read the package versions from this directory.
    name=${package##*/}
    dpkg-deb --field "$package" >"$root/var/lib/dpkg/status.d/${name%%_*}"
  done
  rm -rf "$libraries/gconv" "${root:?}"/usr/share/{info,lintian,locale,man}
  find "$root/usr/share/doc" -mindepth 2 ! -type d ! -name copyright -delete
}

# Unpacks the wheels, and compiles all Python modules, which would otherwise take seconds at every start of a client.
install_python_packages() {
  local python site wheel command
  python=$(readlink "$root/usr/bin/python3")
  site=$root/usr/local/lib/$python/dist-packages
  for wheel in "$work"/wheels/*.whl; do
    python3 -m zipfile --extract "$wheel" "$site"
  done
  for command in aws awslocal; do
    sed '1c#!/usr/bin/python3' "$site"/*.data/scripts/$command >"$root/usr/local/bin/$command"
    chmod 755 "$root/usr/local/bin/$command"
  done
  # Only `aws help` reads the examples, and it needs groff, which the image does not have.
  rm -r "$site"/*.data "$site/awscli/examples"
  # botocore also loads compressed models, which saves 100 MB.
  find "$site/awscli/botocore/data" \( -name service-2.json -o -name endpoint-rule-set-1.json \) -print0 |
    xargs --null --max-args=100 --max-procs="$(nproc)" gzip --no-name

  ln -s python3 "$root/usr/bin/python"
  install -m 644 "$here/sitecustomize.py" "$root/usr/lib/$python/"
  # botocore reads this file last, so credentials from any other source take precedence.
  printf '[Credentials]\naws_access_key_id = test\naws_secret_access_key = test\n' >"$root/etc/boto.cfg"
  with_image_libraries "$root/usr/bin/$python" -I -S -B -m compileall -q -j 0 --invalidation-mode unchecked-hash \
    -s "$root" -p / "$root/usr/lib/$python" "$root/usr/lib/python3" "$site"
}

if [[ $variant == default ]]; then
  python3 -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$work/wheels" \
    --requirement "$here/requirements.txt" &
  pip=$!
fi
download_packages || fail "cannot download the packages of Debian $suite from deb.debian.org"
unpack_packages

mkdir -p "$root"/{etc/localstack/init/ready.d,tmp,usr/{local/bin,share/doc/keyrum},var/lib/keyrum}
install -m 755 "$program" "$root/usr/local/bin/keyrum"
version=$(with_image_libraries "$root/usr/local/bin/keyrum" --version) ||
  fail "$1 does not run on Debian $suite; use the binary from \`make dist\`, or set DEBIAN_SUITE to a newer release"
version=${version#keyrum }
install -m 755 "$here/docker-entrypoint.sh" "$root/usr/local/bin/"
install -m 644 "$here/../../LICENSE" "$root/usr/share/doc/keyrum/"
licences=$(dirname "$program")/THIRD-PARTY-LICENSES
if [[ -e $licences ]]; then
  gzip --best --no-name --stdout "$licences" >"$root/usr/share/doc/keyrum/THIRD-PARTY-LICENSES.gz"
else
  echo "build.sh: $licences is missing, so the image lacks license notices; do not redistribute it" >&2
fi

environment='"PATH=/usr/local/bin:/usr/bin", "KEYRUM_BIND=0.0.0.0", "KEYRUM_PORT=4566,4599", "KEYRUM_DATA=/var/lib/keyrum"'
if [[ $variant == default ]]; then
  tags="\"keyrum:$version\", \"keyrum:latest\""
  # The second variable stops awslocal from printing a banner at every call.
  environment+=', "AWS_EC2_METADATA_DISABLED=true", "DISABLE_DEPRECATION_NOTICE=1"'
  wait "$pip" || fail 'cannot download the packages in packages/image/requirements.txt from PyPI'
  install_python_packages
  # Create the files that the packages' installation scripts would create.
  ln -s mawk "$root/usr/bin/awk"
  awk 1 "$root"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
  ln -sf /etc/ssl/certs/ca-certificates.crt "$root/usr/lib/ssl/cert.pem"
else
  tags="\"keyrum:$version-slim\", \"keyrum:slim\""
  # No program of this image loads these parts of glibc and ncurses, which have 1.3 MB.
  rm -f "$libraries"/lib{mvec,nsl,nss_compat,nss_hesiod,c_malloc_debug,thread_db,tic}.so.*
fi

ln -s nc.openbsd "$root/usr/bin/nc"
# BusyBox provides the commands that no other package does, such as sh and netstat.
for applet in $(with_image_libraries "$root/usr/bin/busybox" --list); do
  [[ -e $root/usr/bin/$applet || -L $root/usr/bin/$applet ]] || ln -s busybox "$root/usr/bin/$applet"
done

echo 'root:x:0:0:root:/root:/bin/sh' >"$root/etc/passwd"
echo 'root:x:0:' >"$root/etc/group"
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
# Let the container run as any user. A new volume inherits the mode of its mount point.
chmod 1777 "$root"/{tmp,var/tmp,var/lib/keyrum}

pack() {
  tar --create --sort=name --mtime="$date" --owner=0 --group=0 --numeric-owner --format=gnu "$@"
}
mkdir "$work/image"
pack --directory="$root" --file="$work/image/layer.tar" .
layer=$(sha256sum "$work/image/layer.tar" | cut -d' ' -f1)
created=$(date --utc --date="$date" +%Y-%m-%dT%H:%M:%SZ)
cat >"$work/config.json" <<END
{
  "architecture": "$architecture",
  "os": "linux",
  "created": "$created",
  "config": {
    "Env": [$environment],
    "Entrypoint": ["/usr/local/bin/docker-entrypoint.sh"],
    "ExposedPorts": {"4566/tcp": {}, "4599/tcp": {}, "8080/tcp": {}},
    "Healthcheck": {
      "Test": ["CMD", "/usr/local/bin/keyrum", "health", "--init-scripts"],
      "Interval": 10000000000, "Timeout": 6000000000, "StartPeriod": 15000000000, "Retries": 3
    },
    "Labels": {
      "org.opencontainers.image.title": "keyrum",
      "org.opencontainers.image.description": "An AWS KMS emulator for development and CI",
      "org.opencontainers.image.licenses": "Apache-2.0",
      "org.opencontainers.image.version": "$version"
    },
    "StopSignal": "SIGTERM",
    "WorkingDir": "/"
  },
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$layer"]},
  "history": [{"created": "$created", "created_by": "packages/image/build.sh"}]
}
END
config=$(sha256sum "$work/config.json" | cut -d' ' -f1).json
mv "$work/config.json" "$work/image/$config"
cat >"$work/image/manifest.json" <<END
[{"Config": "$config", "RepoTags": [$tags], "Layers": ["layer.tar"]}]
END
pack --directory="$work/image" --file="$out" manifest.json "$config" layer.tar
printf 'build.sh: wrote the %s image of Keyrum %s (%s MB) to %s\n' \
  "$variant" "$version" "$(($(stat -c %s "$out") / 1000000))" "$out"

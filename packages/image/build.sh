#!/usr/bin/env bash
# Builds the container image from a keyrum binary, as an archive for `docker load`, `podman load` or `skopeo copy`.
#
# The script needs Debian's busybox and bash, but neither root nor a container engine. It copies shared libraries from
# this machine, and THIRD-PARTY-LICENSES from the binary's directory, where `make dist` writes that file.
set -euo pipefail

fail() {
  printf 'build.sh: %s\n' "$1" >&2
  exit 1
}

[[ $# == 2 ]] || fail 'usage: packages/image/build.sh KEYRUM OUT.tar'
program=$(realpath "$1") out=$(realpath -m "$2")
here=$(cd "$(dirname "$0")" && pwd)
[[ -x $program ]] || fail "$1 is not an executable file; pass the path of the keyrum binary"
for needed in busybox bash; do
  [[ -x /bin/$needed ]] || fail "/bin/$needed is missing; install it with: apt-get install busybox bash"
done

version=$("$program" --version)
version=${version#keyrum }
case $(uname -m) in
  x86_64) architecture=amd64 ;;
  aarch64) architecture=arm64 ;;
  *) fail "cannot build an image for the architecture $(uname -m); only x86-64 and ARM64 are supported" ;;
esac
# Use a fixed timestamp so that the image is reproducible.
date="@${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct 2>/dev/null || echo 0)}"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
mkdir -p "$root"/{etc/localstack/init/ready.d,tmp,usr/{bin,lib,lib64,local/bin,share/doc/keyrum},var/lib/keyrum}
ln -s usr/bin "$root/bin"
ln -s usr/bin "$root/sbin"
ln -s usr/lib "$root/lib"
ln -s usr/lib64 "$root/lib64"

install -m 755 "$program" "$root/usr/local/bin/keyrum"
install -m 755 "$here"/{docker-entrypoint.sh,awslocal} "$root/usr/local/bin/"
ln -s awslocal "$root/usr/local/bin/aws"
install -m 644 "$here/../../LICENSE" "$root/usr/share/doc/keyrum/"
licences=$(dirname "$program")/THIRD-PARTY-LICENSES
if [[ -e $licences ]]; then
  gzip --best --no-name --stdout "$licences" >"$root/usr/share/doc/keyrum/THIRD-PARTY-LICENSES.gz"
else
  echo "build.sh: $licences is missing, so the image lacks license notices; do not redistribute it" >&2
fi

install -m 755 /bin/bash "$root/usr/bin/bash"
install -m 755 /bin/busybox "$root/usr/bin/busybox"
for applet in $(busybox --list); do
  [[ -e $root/usr/bin/$applet ]] || ln -s busybox "$root/usr/bin/$applet"
done

# Copy the shared libraries. Each line from ldd is `NAME => PATH (ADDRESS)` or, for the loader, `PATH (ADDRESS)`.
for needed in "$program" /bin/busybox /bin/bash; do
  # ldd fails for a static binary, which needs no libraries.
  ldd "$needed" 2>/dev/null || true
done | grep -o '/[^ ]*' | grep -v ':$' | sort -u | while read -r library; do
  install -D -m 755 "$(realpath "$library")" "$root$library"
done
for package in busybox busybox-static bash libtinfo6 libc6 libgcc-s1; do
  [[ -e /usr/share/doc/$package/copyright ]] || continue
  install -D -m 644 "$(realpath "/usr/share/doc/$package/copyright")" "$root/usr/share/doc/$package/copyright"
done

echo 'root:x:0:0:root:/:/bin/sh' >"$root/etc/passwd"
echo 'root:x:0:' >"$root/etc/group"
echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
# Let the container run as any user. A new volume inherits the mode of its mount point.
chmod 1777 "$root/tmp" "$root/var/lib/keyrum"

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
    "Env": ["PATH=/usr/local/bin:/usr/bin", "KEYRUM_BIND=0.0.0.0", "KEYRUM_PORT=4566,4599", "KEYRUM_DATA=/var/lib/keyrum"],
    "Entrypoint": ["/usr/local/bin/docker-entrypoint.sh"],
    "ExposedPorts": {"4566/tcp": {}, "4599/tcp": {}},
    "Healthcheck": {
      "Test": ["CMD", "/usr/local/bin/keyrum", "health"],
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
[{"Config": "$config", "RepoTags": ["keyrum:$version", "keyrum:latest"], "Layers": ["layer.tar"]}]
END
pack --directory="$work/image" --file="$out" manifest.json "$config" layer.tar
printf 'keyrum:%s, %s MB: %s\n' "$version" "$(($(stat -c %s "$out") / 1000000))" "$out"

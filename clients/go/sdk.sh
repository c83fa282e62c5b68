#!/usr/bin/env bash
# Creates a Go module in DIRECTORY that can import this checkout's `keyrumtest` and the AWS SDK for Go v2.
#
#     clients/go/sdk.sh DIRECTORY
#
# The SDK comes from Debian 13, whose version reads the AWS_ENDPOINT_URL variables. A private APT source list fetches it
# from the machine's own mirror, and nothing is installed. `replace` directives need no checksums or module proxy.
set -euo pipefail

package=$(cd "$(dirname "$0")" && pwd)
sdk=${CARGO_TARGET_DIR:-$package/../../target}/clients/go-sdk
mkdir -p "$1" "$sdk"
module=$(cd "$1" && pwd)
sdk=$(cd "$sdk" && pwd)

download() (
  local mirror apt=$sdk/apt
  # shellcheck disable=SC2016 # APT expands the field.
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  [[ $mirror ]] || { echo "$0: APT has no Debian mirror; run 'apt-get update' on Debian" >&2; exit 1; }

  rm -rf "$apt"
  mkdir -p "$apt/lists/partial"
  cd "$apt"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
  local options=(-qq -o "Dir::Etc::SourceList=$apt/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$apt/lists"
    -o "Dir::Cache=$apt" -o Acquire::Languages=none -o "APT::Sandbox::User=$(id -un)")
  apt-get "${options[@]}" update
  apt-get "${options[@]}" download golang-github-aws-aws-sdk-go-v2-dev golang-github-aws-smithy-go-dev
  for archive in *.deb; do
    dpkg-deb --extract "$archive" files
  done

  # Each of the two trees becomes one module without requirements, so that nothing else is resolved.
  cd files/usr/share/gocode/src/github.com
  find aws/aws-sdk-go-v2/service -mindepth 1 -maxdepth 1 -type d \
    ! -name internal ! -name kms ! -name sts ! -name sso ! -name ssooidc -exec rm -rf {} +
  find aws \( -name go.mod -o -name go.sum \) -delete
  for name in aws/aws-sdk-go-v2 aws/smithy-go; do
    printf 'module github.com/%s\n\ngo 1.21\n' "$name" >"$name/go.mod"
  done
  mv aws "$sdk"
  rm -rf "$apt"
)

[[ -d $sdk/aws ]] || download

cat >"$module/go.mod" <<EOF
module example

go 1.26

require (
	github.com/aws/aws-sdk-go-v2 v0.0.0
	github.com/aws/smithy-go v0.0.0
	keyrum v0.0.0
)

replace (
	github.com/aws/aws-sdk-go-v2 => "$sdk/aws/aws-sdk-go-v2"
	github.com/aws/smithy-go => "$sdk/aws/smithy-go"
	keyrum => "$package"
)
EOF

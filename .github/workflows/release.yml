# For a tag such as v1.0.0, builds the packages, creates a release with them, and publishes the container images for
# amd64 and arm64 to ghcr.io. GitHub makes a new container package private; make it public once, in its settings.
#
# This workflow has never run. It passes actionlint, and its scripts were run on Debian 12 on x86-64 with podman.
# These parts are untested:
# - Every step on GitHub's runners, including the image build on Ubuntu and the image tests with Docker.
# - Building and running the arm64 images, and `make dist` on ARM64 and on macOS.
# - Logging in and pushing to ghcr.io. publish.sh was run only against a local registry, with amd64 archives and
#   copies of them that were labelled arm64.
name: release

on:
  push:
    tags: ['v*']

permissions:
  contents: read

jobs:
  packages:
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.machine }}
    # Only x86-64 Linux has been tried. The release is published without a platform that fails.
    continue-on-error: ${{ matrix.machine != 'ubuntu-24.04' }}
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag matches the version
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # Without llvm-tools, the build is not profile-guided.
      - run: rustup update stable && rustup default stable && rustup component add llvm-tools
      - name: Install the keys that verify the images' Debian packages
        if: runner.os == 'Linux'
        run: sudo apt-get update -q && sudo apt-get install -qy debian-archive-keyring
      - run: make dist
      - name: Install and test each package
        if: runner.os == 'Linux'
        run: |
          python3 -m venv "$RUNNER_TEMP/python"
          "$RUNNER_TEMP/python/bin/pip" install boto3
          sudo "$RUNNER_TEMP/python/bin/python" packages/try.py
          packages/image/try.sh target/dist/keyrum-*-image-*.tar
          packages/image/try.sh target/dist/keyrum-*-slim-*.tar
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.machine }}
          path: target/dist/keyrum[-_][0-9]*
          if-no-files-found: error

  release:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: packages
          merge-multiple: true
      - name: Create the release with the packages that were built
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" packages/* --repo "$GITHUB_REPOSITORY" --generate-notes \
            --prerelease="${{ contains(github.ref_name, '-') }}"

  images:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          pattern: ubuntu-*
          path: target/dist
          merge-multiple: true
      - name: Publish the default and slim images
        env:
          TOKEN: ${{ github.token }}
        run: |
          podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          packages/image/publish.sh "ghcr.io/$GITHUB_REPOSITORY" "${GITHUB_REF_NAME#v}" target/dist

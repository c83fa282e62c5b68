# For a tag such as v1.0.0, builds and tests the packages, and publishes them. A manual run publishes nothing.
#
# This workflow has never run on GitHub. docs/development/release.md lists the owner's steps, and what `make rehearse`
# cannot check. PyPI and npm trust this file by its name, so do not rename it.
name: release

on:
  push:
    tags: ['v*']
  workflow_dispatch:

permissions:
  contents: read

concurrency: release-${{ github.ref }}

jobs:
  # Only x86-64 Linux is required.
  linux:
    runs-on: ubuntu-24.04
    steps: &build-and-test
      - uses: actions/checkout@v6
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: packages/release.sh build
      - run: packages/release.sh test target/tested
      - uses: actions/upload-artifact@v7
        with:
          name: tested-${{ runner.os }}-${{ runner.arch }}
          path: target/tested
          if-no-files-found: error
          overwrite: true

  # The release waits for these platforms, but is published without one that fails or is canceled. `continue-on-error`
  # covers only a failure, so each later job has a condition with `!cancelled()`, which replaces the implicit `success()`.
  other-platforms:
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.machine }}
    continue-on-error: true
    steps: *build-and-test

  github:
    needs: [linux, other-platforms]
    if: ${{ !cancelled() && needs.linux.result == 'success' }}
    strategy:
      fail-fast: false
      matrix:
        destination: [github, images]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v8
        with:
          pattern: tested-*
          path: target/tested
          merge-multiple: true
      - run: packages/release.sh publish ${{ matrix.destination }} target/tested
        env:
          GH_TOKEN: ${{ github.token }}

  registries:
    needs: [linux, other-platforms]
    if: ${{ !cancelled() && needs.linux.result == 'success' }}
    strategy:
      fail-fast: false
      matrix:
        destination: [pypi, npm]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: read
      id-token: write
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/download-artifact@v8
        with:
          pattern: tested-*
          path: target/tested
          merge-multiple: true
      - run: packages/release.sh publish ${{ matrix.destination }} target/tested
        env:
          PUBLISH_PYPI: ${{ vars.PUBLISH_PYPI }}
          PUBLISH_NPM: ${{ vars.PUBLISH_NPM }}
          NPM_SCOPE: ${{ vars.NPM_SCOPE }}

  manual:
    needs: [linux, other-platforms]
    if: ${{ !cancelled() && needs.linux.result == 'success' && vars.PUBLISH_PAGES == 'true' }}
    runs-on: ubuntu-24.04
    outputs:
      # Pages rejects two artifacts with one name, which a rerun would leave.
      artifact: manual-${{ github.run_attempt }}
    steps:
      - uses: actions/checkout@v6
      - run: make docs
      - uses: actions/upload-pages-artifact@v5
        with:
          name: manual-${{ github.run_attempt }}
          path: target/docs/site

  pages:
    needs: manual
    if: ${{ !cancelled() && needs.manual.result == 'success' && github.event_name == 'push' && !contains(github.ref_name, '-') }}
    runs-on: ubuntu-24.04
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@v5
        with:
          artifact_name: ${{ needs.manual.outputs.artifact }}

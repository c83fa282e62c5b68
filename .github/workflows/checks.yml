# Runs `.ci/run` for each pull request and each push to main. A manual run can select the long tier, which
# skips the Compose tests here, because the container has only podman.
#
# This workflow has never run on GitHub. It runs as root, because some tests need network namespaces.
name: checks

on:
  pull_request:
  push:
    branches: [main]
  workflow_dispatch:
    inputs:
      tier:
        description: Test tier
        type: choice
        options: [gate, long]
        default: gate

permissions:
  contents: read

concurrency:
  group: checks-${{ github.event_name }}-${{ inputs.tier }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  checks:
    name: ${{ inputs.tier == 'long' && 'long tier' || 'checks' }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.tier == 'long' && 360 || 90 }}
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          # tests/released/clients.py takes the last release's examples from the history.
          fetch-depth: 0
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Install the tools
        run: |
          apt-get update -q
          apt-get install -qy --no-install-recommends python3-pip python3-venv procps xz-utils \
            iproute2 nftables podman runc netavark iptables curl
          rustup component add clippy rustfmt llvm-tools
          cargo install --locked cargo-nextest
          git config --global --add safe.directory "$PWD"
      - run: ${{ inputs.tier == 'long' && 'make test-long' || '.ci/run' }}
        env:
          PIP_BREAK_SYSTEM_PACKAGES: '1'

# .ci/full, in parts, because a hosted runner guarantees only 14 GB of disk space and six hours.
# The guide about models needs 45 GB, so no workflow tests it: run `.ci/full models` yourself before a release.
name: Full tier

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  full:
    name: ${{ matrix.parts }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        include:
          - parts: tests browser interop
          - parts: chaos simulation
            llama: true
          # These need other builds than the parts above.
          - parts: crates counts
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Provide faas-cli, zram, and user namespaces without root
        run: |
          sudo curl -fsSL --retry 3 -o /usr/local/bin/faas-cli https://github.com/openfaas/faas-cli/releases/download/0.18.12/faas-cli
          sudo chmod +x /usr/local/bin/faas-cli
          sudo apt-get update
          sudo apt-get install -y "linux-modules-extra-$(uname -r)"
          sudo modprobe zram
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # The faults of networks, disks and sandboxes need root. The runner has Ubuntu, and Docker 28 or later.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" MUSTER_ALLOW_SKIPS=docker-before-28,debian .ci/full ${{ matrix.parts }}
      - name: Count the tokens of llama.cpp, which is the small half of the part `models`
        if: matrix.llama
        run: sudo env "PATH=$PATH" "HOME=$HOME" MUSTER_ALLOW_SKIPS= "MUSTER_BIN_DIR=$PWD/target/optimized/debug" chaos-tests/interop/run.sh -m llama
      - name: Pack the reports of chaos runs
        if: failure()
        run: sudo tar --ignore-failed-read -czf reports.tar.gz target/chaos
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: reports-full-${{ strategy.job-index }}
          path: reports.tar.gz

  # This part needs Debian.
  hosts:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1-bookworm
      options: --privileged
      # The toolchains that .github/actions/setup removes in other jobs.
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/local/.ghcup:/unused/ghcup
        - /usr/share/dotnet:/unused/dotnet
        - /usr/share/swift:/unused/swift
    steps:
      - name: Free disk space
        if: runner.environment == 'github-hosted'
        run: find /unused -mindepth 2 -delete && df -h .
      - uses: actions/checkout@v5
        with:
          # The upgrade builds an earlier release.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y python3-venv python3-pip
      - run: MUSTER_ALLOW_SKIPS='' .ci/full hosts
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: reports-hosts
          path: target/hosts

# chaos-tests/nightly.sh, in parts, because a job may take only six hours.
name: Nightly

on:
  schedule:
    - cron: "47 0 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    name: ${{ matrix.arguments }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        include:
          - arguments: chaos --engine process --rounds 1 --hours 5
          - arguments: chaos --engine sandbox --rounds 1 --hours 5
          - arguments: chaos --engine docker --rounds 1 --hours 5
          - arguments: turnover upgrades browser
          - arguments: simulation
          - arguments: mutants
          # The tests of deployments make an image from the host's mirror of Debian, and the runner has Ubuntu.
          - arguments: interop
            allowed: debian
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrades build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      # The guide about models needs 45 GB of disk space.
      - run: >-
          sudo env "PATH=$PATH" "HOME=$HOME" "MUSTER_ALLOW_SKIPS=${{ matrix.allowed }}" PYTEST_ADDOPTS=--ignore=test_models.py
          chaos-tests/nightly.sh ${{ matrix.arguments }}
      - name: Pack the reports
        if: failure()
        run: sudo tar --ignore-failed-read -czf reports.tar.gz target/chaos
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: reports-nightly-${{ strategy.job-index }}
          path: reports.tar.gz

  # Two of the guests get the host's release of Debian.
  hosts:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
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
      - run: MUSTER_ALLOW_SKIPS='' chaos-tests/nightly.sh hosts
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: reports-hosts
          path: target/hosts

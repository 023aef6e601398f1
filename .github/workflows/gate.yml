name: Gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # The tests of sandboxes, firewalls and disks need root.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" MUSTER_ALLOW_SKIPS= .ci/run
      - name: Pack the reports of chaos runs
        if: failure()
        run: sudo tar --ignore-failed-read -czf reports.tar.gz target/chaos
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: reports-gate
          path: reports.tar.gz

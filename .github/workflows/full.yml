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
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      # Without root, the faults of networks, disks and sandboxes are skipped.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/full
      - name: Pack the reports of chaos runs
        if: failure()
        run: sudo tar --ignore-failed-read -czf reports.tar.gz target/chaos
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: reports-full
          path: reports.tar.gz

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
      - name: Provide faas-cli, zram, and user namespaces without root
        run: |
          sudo curl -fsSL --retry 3 -o /usr/local/bin/faas-cli https://github.com/openfaas/faas-cli/releases/download/0.18.12/faas-cli
          sudo chmod +x /usr/local/bin/faas-cli
          sudo apt-get update
          sudo apt-get install -y "linux-modules-extra-$(uname -r)"
          sudo modprobe zram
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # The faults of networks, disks and sandboxes need root.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" MUSTER_ALLOW_SKIPS=docker-before-28 .ci/full
      - name: Pack the reports of chaos runs
        if: failure()
        run: sudo tar --ignore-failed-read -czf reports.tar.gz target/chaos
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: reports-full
          path: reports.tar.gz

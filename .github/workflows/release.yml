# Turns a tag such as v1.0.0 into a draft release: see deploy/README.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  full:
    uses: ./.github/workflows/full.yml

  macos:
    uses: ./.github/workflows/macos.yml

  build:
    runs-on: ubuntu-24.04
    # Three optimized builds: one to train the profile, and one for each architecture.
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names the workspace's version
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Take the notes from the changelog
        run: |
          mkdir dist
          awk -v title="## ${GITHUB_REF_NAME#v}" '/^## / { inside = ($0 == title); next } inside' CHANGELOG.md >dist/notes.md
          test -s dist/notes.md
      - uses: ./.github/actions/setup
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: deploy/release.sh --out dist
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - name: Check that no architecture or package was skipped
        run: ls dist/muster-*-linux-{x86-64,arm64}.tar.gz dist/muster_*_{amd64,arm64}.deb
      - uses: actions/upload-artifact@v6
        with:
          name: dist-linux
          path: dist

  # The only job that may write to the repository. It runs no code of the checkout or its dependencies.
  draft:
    needs: [gate, full, build, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: dist-*
          merge-multiple: true
      - run: cat SHA256SUMS.macos >>SHA256SUMS
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Muster ${GITHUB_REF_NAME#v}" --notes-file notes.md muster[-_]* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}

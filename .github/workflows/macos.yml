# Builds the CLI for macOS on Apple silicon. Nodes need Linux, so the smoke test has no cluster.
name: CLI for macOS

on:
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

defaults:
  run:
    # With pipefail. The runner has Bash 3.2.
    shell: bash

jobs:
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the workspace's Rust version
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$rust" --profile minimal
          rustup default "$rust"
      - run: cargo build --profile dist --locked --target aarch64-apple-darwin -p muster --bin muster
      - name: Pack the archive
        run: |
          version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
          echo "VERSION=$version" >>"$GITHUB_ENV"
          name=muster-$version-macos-arm64
          mkdir dist "$name"
          cp -R target/aarch64-apple-darwin/dist/muster README.md LICENSE CHANGELOG.md SECURITY.md docs "$name/"
          # Unlike the system's tar, GNU tar adds no `._` files.
          gtar --sort=name --owner=0 --group=0 --numeric-owner -czf "dist/$name.tar.gz" "$name"
          cd dist
          shasum -a 256 "$name.tar.gz" >SHA256SUMS.macos
      - name: Smoke-test the binary from the archive
        run: |
          cd "$(mktemp -d)"
          tar -xzf "$GITHUB_WORKSPACE"/dist/*.tar.gz --strip-components 1
          PATH=$PWD:$PATH
          fails_with() { # a part of the error, then the command
            local status=0
            "${@:2}" 2>stderr.txt || status=$?
            cat stderr.txt
            test "$status" -eq 1
            grep -qF "$1" stderr.txt
          }

          test "$(muster --version | cut -d' ' -f2)" = "$VERSION"
          # Users do not have the runner's Homebrew libraries.
          otool -L muster | awk 'NR > 1 && $1 !~ "^/(usr/lib|System)/" { print; found = 1 } END { exit found }'

          muster new hello
          grep -xF 'name = "hello"' hello/function.toml

          # `muster up` recognizes the project and writes its function.toml before it connects. Nothing listens at this port.
          cp -R "$GITHUB_WORKSPACE/runtime/examples/flask" shop
          fails_with 'cannot connect to any node' muster --url http://127.0.0.1:1 --timeout 5s up shop
          grep gunicorn shop/function.toml

          # This checks each checksum and digest of a backup that a Linux node has written.
          backup=$GITHUB_WORKSPACE/chaos-tests/tests/golden/0a340d4e/version-18.backup
          muster cluster backup --verify "$backup" | grep '1112 of term 6'
          head -c 100000 "$backup" >truncated.backup
          fails_with 'cut off after 100000 bytes' muster cluster backup --verify truncated.backup

          fails_with 'needs Linux' muster run hello
      - uses: actions/upload-artifact@v6
        with:
          name: dist-macos
          path: dist
          if-no-files-found: error

name: Set up a runner
description: Frees disk space, and installs the workspace's Rust version and micromamba, with which the scripts get their pinned tools.
runs:
  using: composite
  steps:
    # GitHub guarantees only 14 GB of free disk space. Muster needs none of these toolchains.
    - if: runner.environment == 'github-hosted'
      shell: bash
      run: |
        sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift
        df -h .
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
        # The checks run as root, so the runner's user cannot remove what they have downloaded.
        post-cleanup: none
    - shell: bash
      run: |
        rust=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
        rustup toolchain install "$rust" --profile minimal --component clippy,rustfmt
        rustup default "$rust"
        # Sandboxes run the binaries of the checkout as other users.
        chmod a+x "$HOME"

name: Set up a runner
description: Installs the workspace's Rust version, and micromamba, with which the scripts get their pinned tools.
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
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

"""What the Python tests share: waiting, the built binaries, and a local cluster. Only `cluster` needs a library."""

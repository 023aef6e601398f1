# The image of a node, for compose.yaml and kubernetes.yaml. Build it in a directory with the three binaries of the package `muster`:
#
#     docker build -t muster/node:1.2.0 -f deploy/container/Dockerfile DIRECTORY
#
# Its `nft` must be no older than the host's: that of Debian 12 crashes on the sets that Debian 13's has made.
ARG BASE=debian:trixie-slim
FROM ${BASE}
# Functions with a `command` use the interpreters of this image. e2fsprogs makes volumes, and tini reaps the sandboxes that have ended.
ARG PACKAGES="ca-certificates e2fsprogs iptables nftables python3 tini"
RUN dpkg -s $PACKAGES >/dev/null 2>&1 \
    || { apt-get update && apt-get install -y --no-install-recommends $PACKAGES && rm -rf /var/lib/apt/lists/*; }
COPY muster-node muster-adapter muster /usr/bin/
ENTRYPOINT ["tini", "--", "muster-node"]
CMD ["--config", "/etc/muster/node.toml"]

# One node. Run this file on each of three hosts, with node.toml and peer.secret beside it: see docs/operations/install.md.
services:
  node:
    image: ${MUSTER_IMAGE:-muster/node:1.2.0}
    # The node builds sandboxes, which needs the rights of a container engine.
    privileged: true
    # So that the node sees the addresses of its clients.
    network_mode: host
    restart: unless-stopped
    stop_grace_period: 65m
    ulimits:
      nofile: ${MUSTER_OPEN_FILES:-65536}
      core: 0
    volumes:
      - ./node.toml:/etc/muster/node.toml:ro
      - ./peer.secret:/etc/muster/peer.secret:ro
      - state:/var/lib/muster
      # It has the latest usage, which must outlive a container that is killed.
      - /dev/shm:/dev/shm
    logging:
      driver: local

volumes:
  state:

# Three seeds and any number of peers (docs/operating.md). From the root of the sources:
#
#   docker build -f contrib/docker/Dockerfile -t rumormill:0.3.0 .
#   docker compose -f contrib/docker/compose.yaml up --detach --wait --scale peer=5
#
# The dashboard is at http://127.0.0.1:8000. There is no key and no token, so each container in this network and
# each user of this machine is trusted.
name: rumormill

x-node: &node
  image: rumormill:0.3.0
  restart: unless-stopped
  environment:
    RUMORMILL_ADVERTISE: auto
    RUMORMILL_HTTP: 0.0.0.0:8000
    # Without this list, a page could point a name of its own at the published port.
    RUMORMILL_HTTP_ALLOW_HOST: seed1,seed2,seed3,peer
    RUMORMILL_INSECURE: "true"
  configs:
    - { source: seeds, target: /config.txt }
  healthcheck:
    test: [CMD, peer, --attach, "127.0.0.1:8000", ready]
    interval: 5s
    start_period: 1m

x-seed: &seed
  <<: *node
  command: [seed, 0.0.0.0, "5000", /config.txt]

services:
  seed1:
    <<: *seed
    volumes: ["seed1:/data"]
    ports: ["127.0.0.1:8000:8000"]
  seed2:
    <<: *seed
    volumes: ["seed2:/data"]
  seed3:
    <<: *seed
    volumes: ["seed3:/data"]
  peer:
    # A peer that stops hands its data over for up to --drain-timeout, and then leaves.
    stop_grace_period: 40s
    <<: *node
    # Compose cannot give each of these containers a named volume of its own. So they share one, and each takes the
    # first folder that no other has locked. The data then outlasts `docker compose down`.
    volumes: ["peers:/data"]
    command:
      - sh
      - -c
      - >-
        n=1; until exec 9> /data/$$n.lock && flock --nonblock 9; do n=$$((n + 1)); done;
        exec peer 0.0.0.0 6000 /config.txt --gossip-count 0 --data-dir /data/$$n
    scale: 3

configs:
  seeds:
    file: config.txt

volumes:
  peers:
  seed1:
  seed2:
  seed3:

# Runs a local three-node cluster without TLS: docker compose -f Docs/deploy/compose.yaml up
# The first time, create the cluster:
#   docker compose -f Docs/deploy/compose.yaml exec roost-1 kvctl init
# Each node derives its ID from its host name. Ports are published only on loopback.
x-node: &node
  image: roost
  pull_policy: never
  command: --cluster compose --allow-remote --peers roost-1,roost-2,roost-3
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: ["CMD", "kvctl", "get", "-r", "health/", "--count"]
    interval: 10s

services:
  roost-1:
    <<: *node
    # Only one service builds the image, because concurrent builds of a tag conflict.
    build:
      context: ../..
      dockerfile: Docs/deploy/Dockerfile
    hostname: roost-1
    ports: ["127.0.0.1:7401:7401"]
    volumes: ["data-1:/data"]
  roost-2:
    <<: *node
    hostname: roost-2
    ports: ["127.0.0.1:7402:7401"]
    volumes: ["data-2:/data"]
  roost-3:
    <<: *node
    hostname: roost-3
    ports: ["127.0.0.1:7403:7401"]
    volumes: ["data-3:/data"]

volumes:
  data-1:
  data-2:
  data-3:

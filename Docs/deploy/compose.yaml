# Runs a local three-node cluster: docker compose -f Docs/deploy/compose.yaml up
# Nodes connect to each other by service name. Ports are published only on loopback.
x-node: &node
  build:
    context: ../..
    dockerfile: Docs/deploy/Dockerfile
  image: roost
  restart: unless-stopped
  healthcheck:
    test: ["CMD", "kvctl", "--endpoints", "127.0.0.1:7401", "status"]
    interval: 10s

services:
  roost-1:
    <<: *node
    command: --id 1 --cluster-id 5e1f --bootstrap --allow-remote --listen 0.0.0.0:7401 --peers 1=roost-1:7401,2=roost-2:7401,3=roost-3:7401
    ports: ["127.0.0.1:7401:7401"]
    volumes: ["data-1:/data"]
  roost-2:
    <<: *node
    command: --id 2 --cluster-id 5e1f --bootstrap --allow-remote --listen 0.0.0.0:7401 --peers 1=roost-1:7401,2=roost-2:7401,3=roost-3:7401
    ports: ["127.0.0.1:7402:7401"]
    volumes: ["data-2:/data"]
  roost-3:
    <<: *node
    command: --id 3 --cluster-id 5e1f --bootstrap --allow-remote --listen 0.0.0.0:7401 --peers 1=roost-1:7401,2=roost-2:7401,3=roost-3:7401
    ports: ["127.0.0.1:7403:7401"]
    volumes: ["data-3:/data"]

volumes:
  data-1:
  data-2:
  data-3:

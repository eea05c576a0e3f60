# Adds the primary port to compose.yaml as a second port. Port 6379 stays an ordinary port, and a
# crash of all nodes loses acknowledged writes. Prefer primary-default.yaml, which has neither flaw.
x-node: &node
  environment:
    DD_NODE_REDIS_PRIMARY: "[::]:6380"
  networks:
    default:
      # Every node forwards this port to the elected primary, so they all share the alias.
      aliases: [dd-redis-primary]

services:
  dd-redis-1:
    <<: *node
    ports: ["127.0.0.1:6391:6380"]
  dd-redis-2:
    <<: *node
    ports: ["127.0.0.1:6392:6380"]
  dd-redis-3:
    <<: *node
    ports: ["127.0.0.1:6393:6380"]

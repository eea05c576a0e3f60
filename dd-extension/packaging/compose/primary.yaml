# Adds the experimental primary port to compose.yaml, so that queues and locks fail over.
# docs/deploying.md has the steps.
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

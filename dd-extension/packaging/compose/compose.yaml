# Three nodes on one machine. docs/deploying.md has the steps, including how to create the secrets.
name: dd-redis

x-node: &node
  image: dd-node:0.2.0
  pull_policy: never
  restart: unless-stopped
  # A node hands its writes over for up to 10 s, and then flushes them to disk.
  stop_grace_period: 2m
  # The data may fill half of this.
  mem_limit: 1g
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [cluster-secret, redis-password]
  # The image only checks that the node runs. This lets `up --wait` and `depends_on` wait for data.
  healthcheck:
    test: [CMD, wget, -q, -Y, "off", -O, /dev/null, "http://127.0.0.1:7480/readyz"]
    interval: 5s
    timeout: 5s
    start_period: 60s

x-options: &options
  DD_NODE_CLUSTER: shop
  DD_NODE_NODES: "3"
  DD_NODE_SEED: dd-redis-1:7400,dd-redis-2:7400,dd-redis-3:7400
  DD_NODE_SECRET_FILE: /run/secrets/cluster-secret
  DD_NODE_REDIS: "[::]:6379"
  DD_NODE_REDIS_PASSWORD_FILE: /run/secrets/redis-password

services:
  dd-redis-1:
    <<: *node
    environment:
      <<: *options
      DD_NODE_NODE: dd-redis-1
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["data-1:/data"]
    networks:
      default:
        # On the ordinary port, queues and locks need a single node, so only one has this alias.
        aliases: [dd-redis]
  dd-redis-2:
    <<: *node
    environment:
      <<: *options
      DD_NODE_NODE: dd-redis-2
    ports: ["127.0.0.1:6380:6379"]
    volumes: ["data-2:/data"]
  dd-redis-3:
    <<: *node
    environment:
      <<: *options
      DD_NODE_NODE: dd-redis-3
    ports: ["127.0.0.1:6381:6379"]
    volumes: ["data-3:/data"]

volumes:
  data-1:
  data-2:
  data-3:

secrets:
  cluster-secret:
    file: secrets/cluster-secret
  redis-password:
    file: secrets/redis-password

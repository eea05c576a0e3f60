# Makes port 6379 of every node in compose.yaml lead to the elected primary, and acknowledges writes
# on disk. Use it instead of primary.yaml. docs/deploying.md has the steps.
x-options: &options
  DD_NODE_REDIS_PRIMARY: "[::]:6379"
  DD_NODE_ACKNOWLEDGE: disk
  # The ordinary port, only for caches, sessions and counters. It is not published on the host.
  DD_NODE_REDIS: "[::]:6378"
  # Replaces a crashed primary four times as fast, but a stall of about 2 s also deposes it.
  # DD_NODE_PROBE: "250"

# Every node forwards to the primary, so they all share the alias `dd-redis`. A client of the
# ordinary port must stay with one node to read its own writes, so those aliases differ.
services:
  dd-redis-1:
    environment: *options
    networks:
      default:
        aliases: [dd-redis, dd-redis-cache-1]
  dd-redis-2:
    environment: *options
    networks:
      default:
        aliases: [dd-redis, dd-redis-cache-2]
  dd-redis-3:
    environment: *options
    networks:
      default:
        aliases: [dd-redis, dd-redis-cache-3]

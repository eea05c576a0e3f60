apiVersion: v2
name: dd-redis
description: A cluster of Redis-compatible dd-node servers
type: application
version: 0.2.0
appVersion: "0.2.0"

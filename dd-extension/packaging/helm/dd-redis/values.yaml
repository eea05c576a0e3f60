# docs/deploying.md explains how to install this chart.

# The name of the StatefulSet, and the prefix of the Services. It must start with `dd-redis`. A
# Service named `redis` would set REDIS_PORT=tcp://... in application pods.
name: dd-redis

# The cluster name. It is stored in the data directories, so it cannot change later.
cluster: shop

# An existing Secret with the keys `cluster-secret` and `redis-password`, mounted at /secrets. The
# chart does not generate it: `helm template` would render a different secret each time, and pods
# with different secrets reject each other.
secretName: dd-redis
# Takes the users from the Secret's key `redis-users`, instead of `redis-password`: see docs/users.md.
redisUsers: false

image:
  repository: dd-node
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The size of the cluster.
nodes: 3
# The number of pods, or 0 for the same as `nodes`. It only differs while you add nodes.
replicas: 0

# The number of the pod behind the `dd-redis` Service. Queues and locks need a single node, so stop
# their clients before you change it: see "Switching to another node" in docs/redis.md.
redisPod: 0

# Experimental. Adds the Service `dd-redis-primary` on port 6380, which leads to an elected pod, so
# that queues and locks fail over. It needs a majority of `nodes`: see docs/primary.md.
primary:
  enabled: false

# Memory per node. Every node holds all data, which may fill half of this.
memory: 1Gi
cpu: 100m
# Disk space per node: three times the data.
storage: 10Gi
# Empty for the default storage class.
storageClass: ""

# Further dd-node options, such as --evict=cache: or --history=7d.
extraArgs: []
podAnnotations: {}
nodeSelector: {}
tolerations: []

# How many other nodes a starting pod must reach before it counts as started, so that a rollout stops
# if the pods cannot talk to each other. Set it to 0 to start a lone survivor.
startupPeers: 1
# Set this once the cluster runs. Pods that lose their volumes then never start an empty cluster.
joinOnly: false
# Spreads the pods over zones: ScheduleAnyway where possible, or DoNotSchedule strictly.
zoneSpread: ""

networkPolicy:
  enabled: false
  # Who may connect to Redis, and to the metrics. These are the `from` lists of the policy, and an
  # empty list admits nobody.
  clients: [{podSelector: {}}]
  monitoring: [{namespaceSelector: {}}]

# These two need the Prometheus operator. Its selectors usually require some labels.
podMonitor:
  enabled: false
  labels: {}
# The rules cover all clusters that Prometheus scrapes, so enable them in only one release.
prometheusRule:
  enabled: false
  labels: {}

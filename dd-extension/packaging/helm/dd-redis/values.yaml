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
# An existing Secret of the type kubernetes.io/tls. With it, all Redis ports require TLS.
tlsSecret: ""

image:
  repository: dd-node
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The minimum size of the cluster. The first that many pods never leave it.
nodes: 3
# The number of pods, or 0 for the same as `nodes`. Further pods join and leave by themselves.
replicas: 0
autoscaling:
  # Adds a HorizontalPodAutoscaler between `replicas` and this many pods, or none for 0. Every pod
  # holds all data, so more pods only add capacity for reads on the ordinary port.
  maxReplicas: 0
  # Its target, as a percentage of `cpu`.
  cpuPercent: 70

# The primary is an elected pod, through which queues and locks fail over. It needs a majority of
# `nodes`: see docs/primary.md.
primary:
  # Recommended. The Service `dd-redis` leads to the primary, and writes are acknowledged on disk.
  # The ordinary port moves to 6378 in the pods, and only `dd-redis-any` leads to it. Before you set
  # this on a running release, read "Moving a running cluster to the primary" in docs/primary.md.
  default: false
  # Adds the Service `dd-redis-primary`, which leads to the primary on port 6380. Without `default`,
  # `dd-redis` stays on an ordinary port, and a crash of all pods loses acknowledged writes.
  enabled: false

# The failure detection interval in milliseconds, or 0 for the node's default. With 250, a crashed
# primary is replaced four times as fast, but a stall of about 2 s also deposes it.
probe: 0

# The number of the pod behind the `dd-redis` Service, without `primary.default`. Stop the users of
# queues and locks before you change it: see "Switching to another node" in docs/primary.md.
redisPod: 0

# Memory per node. Every node holds all data, which may fill half of this.
memory: 1Gi
# The CPU request, which is no limit. It suits a trial, or about 100 calls per second on the primary
# port. docs/memory.md shows how to size it.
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
# Set this once the cluster runs. It then never starts empty, even if all pods lose their volumes.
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

{{- if ge (int .Values.redisPod) (int (include "dd-redis.replicas" .)) }}
{{- fail "redisPod must be less than the number of pods" }}
{{- end -}}
# Sends all clients to one node, as queues and locks require.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Values.name }}
  labels: {{- include "dd-redis.selector" . | nindent 4 }}
spec:
  selector: {{- include "dd-redis.selector" . | nindent 4 }}
  {{- if (.Values.primary).default }}
  # Any ready pod forwards the connection to the primary. With a named target, no new connection
  # reaches an ordinary port, even during the rollout that enables this.
  ports:
    - {name: redis, port: 6379, targetPort: redis-primary}
  {{- else }}
    statefulset.kubernetes.io/pod-name: {{ .Values.name }}-{{ int .Values.redisPod }}
  ports:
    - {name: redis, port: 6379}
  {{- end }}
---
# Sends each client to any ready pod. For caches, sessions and counters, never for queues or locks.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Values.name }}-any
  labels: {{- include "dd-redis.selector" . | nindent 4 }}
spec:
  selector: {{- include "dd-redis.selector" . | nindent 4 }}
  # Keeps the connections of a client on one pod, so that it reads its own writes.
  sessionAffinity: ClientIP
  sessionAffinityConfig:
    clientIP: {timeoutSeconds: 86400}
  ports:
    - {name: redis, port: 6379{{ if (.Values.primary).default }}, targetPort: redis{{ end }}}
{{- if (.Values.primary).enabled }}
---
# Sends each client to any ready pod, which forwards the connection to the elected primary.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Values.name }}-primary
  labels: {{- include "dd-redis.selector" . | nindent 4 }}
spec:
  # No session affinity: a pod in a minority stays ready, so a client's retry must reach another.
  selector: {{- include "dd-redis.selector" . | nindent 4 }}
  ports:
    # With a named target, pods that don't have the port yet get no connections during a rollout.
    - {name: redis-primary, port: 6380, targetPort: redis-primary}
{{- end }}
---
# Resolves to all pods, and gives each a name of its own. The nodes use these as their seeds.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Values.name }}-nodes
  labels: {{- include "dd-redis.selector" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes look for each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "dd-redis.selector" . | nindent 4 }}
  ports:
    - {name: nodes, port: 7400, protocol: UDP}
    - {name: metrics, port: 7480}
    {{- with include "dd-redis.primaryPort" . }}
    # A service mesh only passes the traffic between pods on ports that are listed here.
    - {name: redis-primary, port: {{ . }}, appProtocol: tcp}
    {{- end }}

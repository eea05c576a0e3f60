# Machines are drained one at a time, so that a majority keeps running.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Values.name }}
  labels: {{- include "dd-redis.selector" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dd-redis.selector" . | nindent 6 }}

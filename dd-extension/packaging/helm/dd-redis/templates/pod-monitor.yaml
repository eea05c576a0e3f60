{{- if (.Values.podMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Values.name }}
  labels: {{- include "dd-redis.selector" . | nindent 4 }}
    {{- with .Values.podMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "dd-redis.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      # A pod keeps its name when it restarts, but not its address.
      relabelings: [{sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}]
{{- end }}

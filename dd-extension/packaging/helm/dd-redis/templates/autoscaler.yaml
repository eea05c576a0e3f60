{{- with (.Values.autoscaling).maxReplicas }}
{{- $least := int (include "dd-redis.replicas" $) }}
{{- if lt (int .) $least }}
{{- fail "autoscaling.maxReplicas must be 0, or at least nodes and replicas" }}
{{- end -}}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $.Values.name }}
  labels: {{- include "dd-redis.selector" $ | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ $.Values.name }}}
  minReplicas: {{ $least }}
  maxReplicas: {{ int . }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ $.Values.autoscaling.cpuPercent | default 70 | int }}}
{{- end }}

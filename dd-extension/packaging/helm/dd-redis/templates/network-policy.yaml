{{- if (.Values.networkPolicy).enabled }}
{{- /* The pods forward connections to each other, so the primary port admits them and the clients. */}}
{{- $primary := "" }}
{{- if (.Values.primary).enabled }}{{ $primary = ", {port: 6380}" }}{{ end }}
{{- if (.Values.primary).default }}{{ $primary = print ", {port: 6379}" $primary }}{{ end }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Values.name }}
  labels: {{- include "dd-redis.selector" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "dd-redis.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7400, protocol: UDP}{{ $primary }}]
      from:
        - podSelector:
            matchLabels: {{- include "dd-redis.selector" . | nindent 14 }}
    {{- with .Values.networkPolicy.clients }}
    - ports: [{port: {{ include "dd-redis.ordinaryPort" $ }}}{{ $primary }}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{port: 7480}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}

{{- /* The labels that select the pods of this release. */ -}}
{{- define "dd-redis.selector" -}}
app.kubernetes.io/name: dd-node
app.kubernetes.io/instance: {{ .Values.name }}
{{- end -}}

{{- /* The number of pods. */ -}}
{{- define "dd-redis.replicas" -}}
{{ .Values.replicas | int | default (int .Values.nodes) }}
{{- end -}}

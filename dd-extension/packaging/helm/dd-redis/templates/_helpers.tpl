{{- /* The labels that select the pods of this release. */ -}}
{{- define "dd-redis.selector" -}}
app.kubernetes.io/name: dd-node
app.kubernetes.io/instance: {{ .Values.name }}
{{- end -}}

{{- /* The number of pods. */ -}}
{{- define "dd-redis.replicas" -}}
{{ .Values.replicas | int | default (int .Values.nodes) }}
{{- end -}}

{{- /* The pods' ordinary Redis port. */ -}}
{{- define "dd-redis.ordinaryPort" -}}
{{ if (.Values.primary).default }}6378{{ else }}6379{{ end }}
{{- end -}}

{{- /* The pods' primary port, or nothing if they have none. */ -}}
{{- define "dd-redis.primaryPort" -}}
{{ if (.Values.primary).default }}6379{{ else if (.Values.primary).enabled }}6380{{ end }}
{{- end -}}

{{- /* The image tag. YAML reads 20261226 as a float, which would print as 2.0261226e+07. */ -}}
{{- define "dd-redis.tag" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
{{- if and (kindIs "float64" $tag) (eq (floor $tag) (float64 $tag)) }}{{ int64 $tag }}{{ else }}{{ $tag }}{{ end -}}
{{- end -}}

{{- /* Comment lines about values that are accepted, but probably not meant. */ -}}
{{- define "dd-redis.warnings" -}}
{{- $known := dict
  "image" (list "repository" "tag" "pullPolicy")
  "networkPolicy" (list "enabled" "clients" "monitoring")
  "podMonitor" (list "enabled" "labels")
  "primary" (list "default" "enabled")
  "prometheusRule" (list "enabled" "labels") -}}
{{- $plain := list "global" "enabled" "name" "cluster" "secretName" "imagePullSecrets" "nodes" "replicas"
  "redisPod" "memory" "cpu" "storage" "storageClass" "extraArgs" "podAnnotations" "nodeSelector"
  "tolerations" "startupPeers" "bootstrapWithAll" "joinOnly" "zoneSpread" "redisUsers" "tlsSecret" "probe" -}}
{{- range $key, $value := .Values }}
{{- if hasKey $known $key }}
{{- range $inner, $_ := $value }}
{{- if not (has $inner (get $known $key)) }}
# WARNING: the unknown value {{ $key }}.{{ $inner }} is ignored.
{{- end }}
{{- end }}
{{- else if not (has $key $plain) }}
# WARNING: the unknown value {{ $key }} is ignored.
{{- end }}
{{- end }}
{{- range $key := list "memory" "storage" }}
{{- if hasSuffix "m" (toString (get $.Values $key)) }}
# WARNING: {{ $key }}: {{ get $.Values $key }} means thousandths of a byte. Write Mi for mebibytes.
{{- end }}
{{- end }}
{{- if kindIs "float64" .Values.image.tag }}
# WARNING: image.tag was read as the number {{ include "dd-redis.tag" . }}. Quote it to keep its spelling.
{{- end }}
{{- end -}}

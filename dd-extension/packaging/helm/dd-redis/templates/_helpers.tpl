{{- /* The labels that select the pods of this release. */ -}}
{{- define "dd-redis.selector" -}}
app.kubernetes.io/name: dd-node
app.kubernetes.io/instance: {{ .Values.name }}
{{- end -}}

{{- /* The number of pods, or with an autoscaler, the least number. */ -}}
{{- define "dd-redis.replicas" -}}
{{- $replicas := .Values.replicas | int | default (int .Values.nodes) -}}
{{- if lt $replicas (int .Values.nodes) }}{{ fail "replicas must be 0, or at least nodes" }}{{ end -}}
{{ $replicas }}
{{- end -}}

{{- /* The StatefulSet's `replicas`. An upgrade keeps what the autoscaler has chosen. Omitting the
field would not do: the upgrade that removes it scales to one pod. */ -}}
{{- define "dd-redis.currentReplicas" -}}
{{- $current := 0 -}}
{{- if (.Values.autoscaling).maxReplicas -}}
{{- $current = dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace .Values.name) -}}
{{- end -}}
{{ max $current (include "dd-redis.replicas" .) }}
{{- end -}}

{{- /* The first `nodes` pods by name, and the Service that leads to all. */ -}}
{{- define "dd-redis.seeds" -}}
{{- range until (int .Values.nodes) }}{{ $.Values.name }}-{{ . }}.{{ $.Values.name }}-nodes:7400,{{ end -}}
{{ .Values.name }}-nodes:7400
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
  "autoscaling" (list "maxReplicas" "cpuPercent")
  "image" (list "repository" "tag" "pullPolicy")
  "networkPolicy" (list "enabled" "clients" "monitoring")
  "podMonitor" (list "enabled" "labels")
  "primary" (list "default" "enabled")
  "prometheusRule" (list "enabled" "labels") -}}
{{- $plain := list "global" "enabled" "name" "cluster" "secretName" "imagePullSecrets" "nodes" "replicas"
  "redisPod" "memory" "cpu" "storage" "storageClass" "extraArgs" "podAnnotations" "nodeSelector"
  "tolerations" "startupPeers" "joinOnly" "zoneSpread" "redisUsers" "tlsSecret" "probe" -}}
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

# The image sets the cluster port, the metrics port and the data directory.
{{- include "dd-redis.warnings" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Values.name }}
  labels: {{- include "dd-redis.selector" . | nindent 4 }}
spec:
  serviceName: {{ .Values.name }}-nodes
  replicas: {{ include "dd-redis.currentReplicas" . }}
  # A new cluster only starts once all its pods are running.
  podManagementPolicy: Parallel
  # With an explicit partition, a pod that is deleted during a stalled rollout gets the new template.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  selector:
    matchLabels: {{- include "dd-redis.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dd-redis.selector" . | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # A node hands its writes over for up to 10 s, and then flushes them to disk.
      terminationGracePeriodSeconds: 120
      imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "dd-redis.selector" . | nindent 14 }}
        {{- with .Values.zoneSpread }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ . }}
          labelSelector:
            matchLabels: {{- include "dd-redis.selector" $ | nindent 14 }}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        # The group of the image's user, which then owns the volumes.
        fsGroup: 7400
        # Otherwise every restart would make the data files readable by the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: dd-node
          image: "{{ .Values.image.repository }}:{{ include "dd-redis.tag" . }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - "--cluster={{ .Values.cluster }}"
            - --node=$(POD_NAME)
            - --nodes={{ int .Values.nodes }}
            - --seed={{ include "dd-redis.seeds" . }}
            - --secret-file=/secrets/cluster-secret
            - --redis=[::]:{{ include "dd-redis.ordinaryPort" . }}
            {{- if .Values.redisUsers }}
            - --redis-users=/secrets/redis-users
            {{- else }}
            - --redis-password-file=/secrets/redis-password
            {{- end }}
            {{- with include "dd-redis.primaryPort" . }}
            - --redis-primary=[::]:{{ . }}
            {{- end }}
            {{- if .Values.joinOnly }}
            - --join-only
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- /* These are variables, so that the same option in extraArgs overrides them. */}}
            {{- if (.Values.primary).default }}
            - {name: DD_NODE_ACKNOWLEDGE, value: disk}
            {{- end }}
            {{- with .Values.probe }}
            - {name: DD_NODE_PROBE, value: "{{ int . }}"}
            {{- end }}
            {{- if .Values.tlsSecret }}
            - {name: DD_NODE_REDIS_CERT, value: /tls/tls.crt}
            - {name: DD_NODE_REDIS_KEY, value: /tls/tls.key}
            {{- end }}
          ports:
            - {name: nodes, containerPort: 7400, protocol: UDP}
            - {name: metrics, containerPort: 7480}
            - {name: redis, containerPort: {{ include "dd-redis.ordinaryPort" . }}}
            {{- with include "dd-redis.primaryPort" . }}
            - {name: redis-primary, containerPort: {{ . }}}
            {{- end }}
          # Passes once the node has caught up and reaches its peers, which may take indefinitely.
          startupProbe:
            {{- $others := sub .Values.nodes 1 }}
            httpGet: {path: "/readyz?peers={{ min (int .Values.startupPeers) $others }}", port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1000000
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          # A stopping node refuses connections, so first let the Services stop routing to it.
          lifecycle:
            preStop:
              {{- if semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version }}
              sleep: {seconds: 5}
              {{- else }}
              exec: {command: [sleep, "5"]}
              {{- end }}
          resources:
            requests: {cpu: {{ quote .Values.cpu }}, memory: {{ quote .Values.memory }}}
            limits: {memory: {{ quote .Values.memory }}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            {{- if .Values.tlsSecret }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      volumes:
        - name: secrets
          secret:
            secretName: {{ quote .Values.secretName }}
            defaultMode: 0440
        {{- with .Values.tlsSecret }}
        - name: tls
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage }}}

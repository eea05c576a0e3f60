# Three nodes, dd-node-0 to dd-node-2. The image says where a node listens, and where its data and its status page are.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dd-node
  labels: {app: dd-node}
spec:
  serviceName: dd-node
  replicas: 3
  # A cluster begins when all of its nodes are there.
  podManagementPolicy: Parallel
  # Restart one pod at a time. A pod is ready once it has caught up.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  selector:
    matchLabels: {app: dd-node}
  template:
    metadata:
      labels: {app: dd-node}
    spec:
      automountServiceAccountToken: false
      # A node hands its writes over for up to 10 s, and then flushes them to disk.
      terminationGracePeriodSeconds: 120
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: dd-node}
      securityContext:
        runAsNonRoot: true
        # Volumes belong to the group of the image's user.
        fsGroup: 7400
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: dd-node
          image: dd-node
          args:
            # The minimum size. The seeds name that many pods, which never leave, and their Service.
            - --nodes=3
            - --seed=dd-node-0.dd-node:7400,dd-node-1.dd-node:7400,dd-node-2.dd-node:7400,dd-node:7400
            - --ca=/certs/ca.pem
            # The name of a node is in its certificate, and is that of its pod.
            - --cert=/certs/$(POD_NAME).pem
            - --key=/certs/$(POD_NAME).key
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          ports:
            - {name: nodes, containerPort: 7400, protocol: UDP}
            - {name: metrics, containerPort: 7480}
          # Passes once the node has caught up and reaches another one, which may take indefinitely.
          startupProbe:
            httpGet: {path: "/readyz?peers=1", port: metrics}
            timeoutSeconds: 5
            periodSeconds: 2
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
              exec: {command: [sleep, "5"]}
          # A node needs memory for all data. The data may fill half of `limits: {memory: …}`, if that is set here.
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: certs, mountPath: /certs, readOnly: true}
      volumes:
        - name: certs
          secret:
            secretName: dd-node-certs
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        # Room for three times the data.
        resources:
          requests: {storage: 10Gi}

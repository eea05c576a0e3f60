# Nightly backups of the Helm chart's cluster to a volume. docs/backups.md has the steps.
apiVersion: v1
kind: ServiceAccount
metadata: {name: dd-backup}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: dd-backup}
rules:
  - {apiGroups: [""], resources: [pods, pods/exec], resourceNames: [dd-redis-0], verbs: [get, create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: dd-backup}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: dd-backup}
subjects: [{kind: ServiceAccount, name: dd-backup}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: dd-backup}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: dd-backup}
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      template:
        spec:
          serviceAccountName: dd-backup
          restartPolicy: Never
          securityContext: {runAsUser: 7400, fsGroup: 7400, fsGroupChangePolicy: OnRootMismatch}
          initContainers:
            # Any image with a shell and kubectl.
            - name: fetch
              image: alpine/kubectl:1.34.1
              command: [sh, -ec, "umask 077; kubectl exec dd-redis-0 -- dd-node backup - > /backup/partial"]
              volumeMounts: [{name: backup, mountPath: /backup}]
          containers:
            # `kubectl exec` can lose output without failing, so only a verified file is kept.
            - name: keep
              image: dd-node:0.2.0
              workingDir: /backup
              command:
                - sh
                - -ec
                - |
                  dd-node verify partial
                  sync
                  mv partial "$(date +%F).dd"
                  ls -r ????-??-??.dd | tail -n +15 | xargs -r rm
              volumeMounts: [{name: backup, mountPath: /backup}]
          volumes:
            - name: backup
              persistentVolumeClaim: {claimName: dd-backup}

# Sends all Redis clients to exactly one pod, as queues and locks require.
# To change the pod, follow "Kubernetes without Helm" in docs/deploying.md.
apiVersion: v1
kind: Service
metadata:
  name: dd-redis
spec:
  selector:
    app: dd-node
    statefulset.kubernetes.io/pod-name: dd-node-0
  ports:
    - {name: redis, port: 6379}

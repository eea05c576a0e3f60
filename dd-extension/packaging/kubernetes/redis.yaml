# Like dd-redis.yaml, for clients that already connect to `redis`. Prefer that file: a Service with
# this name sets REDIS_PORT=tcp://... in application pods. If you apply both, select the same pod.
# To change the pod, follow "Kubernetes without Helm" in docs/deploying.md.
apiVersion: v1
kind: Service
metadata:
  name: redis
spec:
  selector:
    app: dd-node
    statefulset.kubernetes.io/pod-name: dd-node-0
  ports:
    - {name: redis, port: 6379}

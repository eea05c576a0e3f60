//! A one-machine Kubernetes with local volumes.

/// Starts the cluster, after the images `dd-node` and `$images` have been built.
pub(super) const START: &str = r#"
mkdir cni
address=10.77.0.1
ip link add node0 type bridge
ip address add $address/24 dev node0
ip link set node0 up
ip route add 10.96.0.0/16 dev node0
iptables -P FORWARD ACCEPT # Docker sets it to DROP.
ln -sf null /dev/kmsg        # the kubelet opens it, and the sandbox has no access to the real one
# The kubelet insists on these global settings. It gets plain files, so that the host keeps its own.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run); echo "${setting#*=}" > "$file"; mount --bind "$file" "/proc/sys/${setting%=*}"
done

openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -days 2 -subj /CN=box \
    -addext "subjectAltName=IP:$address,IP:10.96.0.1,DNS:box" 2> /dev/null
token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" > tokens
kubectl config set-cluster box --server https://$address:6443 --certificate-authority cert.pem
kubectl config set-credentials admin --token "$token"
kubectl config set-context box --cluster box --user admin
kubectl config use-context box

cat > containerd.toml <<END
version = 2
root = "/steps/containerd"
state = "/run/k8s-containerd"
grpc.address = "/run/k8s-containerd/socket"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/alpine:3"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/opt/k8s/lib/cni", conf_dir = "/steps/cni"}
END
cat > cni/10-pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
cat > kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/k8s-containerd/socket
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: ""
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 50Mi}
END
# The settings of kubeadm's CoreDNS, without forwarding.
cat > Corefile <<END
.:53 {
    bind $address
    kubernetes cluster.local in-addr.arpa ip6.arpa {
        kubeconfig /steps/admin.conf box
        ttl 30
    }
    cache 30
    loadbalance
}
END

start containerd --config containerd.toml
start etcd --data-dir etcd --unsafe-no-fsync
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $address \
    --tls-cert-file cert.pem --tls-private-key-file key.pem --token-auth-file tokens --authorization-mode RBAC \
    --service-account-key-file cert.pem --service-account-signing-key-file key.pem --service-account-issuer https://box \
    --service-cluster-ip-range 10.96.0.0/16 --kubelet-preferred-address-types InternalIP
eventually 'kubectl get --raw /readyz'
start kube-controller-manager --kubeconfig admin.conf --leader-elect=false --secure-port 0 \
    --service-account-private-key-file key.pem --root-ca-file cert.pem
start kube-scheduler --kubeconfig admin.conf --leader-elect=false --secure-port 0
start kubelet --kubeconfig admin.conf --config kubelet.yaml --node-ip $address
start kube-proxy --kubeconfig admin.conf --proxy-mode iptables --cluster-cidr 10.244.0.0/24 --oom-score-adj 0 \
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
start coredns -conf Corefile
docker save dd-node alpine:3 $images | ctr --address /run/k8s-containerd/socket --namespace k8s.io images import -

# Stands in for a volume provisioner. A volume is never used twice.
kubectl apply -f - <<END
{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
 metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}
END
for n in $(seq 20); do
    mkdir -p volumes/$n
    echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: v$n}, spec: {storageClassName: local, capacity: {storage: 10Gi},
 accessModes: [ReadWriteOnce], local: {path: /steps/volumes/$n}, nodeAffinity: {required: {nodeSelectorTerms:
 [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}"
done | kubectl apply -f - > /dev/null
eventually 'kubectl wait --for condition=Ready node/box --timeout 1s'
eventually 'kubectl get serviceaccount default'
"#;

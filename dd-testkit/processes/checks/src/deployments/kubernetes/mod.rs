//! The Helm chart with its primary port, the scheduled backups and the alert rules.

mod cluster;
pub(super) mod service;

use anyhow::Result;

use super::docker;
use super::queue::{FUNCTIONS, Queue};
use super::sandbox::Sandbox;
use crate::manual::documented;

/// `change VALUES` upgrades the release, and `intact` checks that the first three pods have every
/// write. `cli` uses a pod's ordinary port, and `crash POD…` kills the processes of pods at once.
const HELPERS: &str = r#"cd src
chart=dd-extension/packaging/helm/dd-redis
change() { helm upgrade dd-redis $chart --reuse-values --set "$1"; }
rollout() { kubectl rollout status statefulset/dd-redis --timeout 180s; }
address() { kubectl get pod dd-redis-$1 -o 'jsonpath={.status.podIP}'; }
service() { kubectl get service $1 -o 'jsonpath={.spec.clusterIP}'; }
ordinary() { kubectl get pod dd-redis-$1 -o 'jsonpath=-h {.status.podIP} -p {..ports[?(@.name=="redis")].containerPort}'; }
cli() { timeout 60 redis-cli -e $(tls) $(ordinary $1) "${@:2}"; }
crash() {
    kubectl get pod "$@" -o json | grep -oP 'containerd://\K\w+' > ~/containers
    local pids=$(ctr --address /run/k8s-containerd/socket --namespace k8s.io tasks list | grep -f ~/containers | awk '{print $2}')
    [ $(echo $pids | wc -w) = $# ]; kill -KILL $pids
}
ask() { kubectl exec dd-redis-$1 -- dd-node "${@:2}"; }
has_writes() { [ "$(cli $1 get writes)" = "$(cat ~/writes)" ] && [ "$(cli $1 dbsize)" = 501 ]; }
intact() { rollout; for n in 0 1 2; do eventually "has_writes $n"; done; cli 1 incr writes > ~/writes; }
has_members() {
    [ $(kubectl get pod -l app.kubernetes.io/name=dd-node -o name | wc -l) = $1 ] &&
        ask 0 status | grep "$1 of $1 up"
}
udp() { iptables $1 FORWARD -p udp --dport 7400 -j DROP; }
fires() { curl -s localhost:9090/api/v1/alerts | jq -e ".data.alerts[] | select(.state == \"firing\" and .labels.alertname == \"$1\")"; }
"#;

const VALUES: &str = r#"
render() { echo "$1" | helm template dd-redis $chart -f - > ~/rendered; }
render '{podMonitor: {enabled: true}, prometheusRule: {enabled: true}}'
fails grep WARNING ~/rendered; grep -x 'kind: PodMonitor' ~/rendered
sed -n '/^  groups:/,/^---/s/^  //p' ~/rendered | sed 's/for: .*/for: 2s/' > ~/rules.yml
promtool check rules ~/rules.yml
render '{image: {tag: 20261226, tga: 1}, primary: {enable: true}, nodse: 3, memory: 512m, secretName: "123"}'
for text in '"dd-node:20261226"' 'secretName: "123"' 'value image.tga' 'value primary.enable ' 'value nodse' '512m means'; do grep -F "$text" ~/rendered; done"#;

/// Opens a connection through the Service `dd-redis`, as an application that keeps running would.
const CONNECT: &str = r#"exec 3<> /dev/tcp/$(service dd-redis)/6379
printf 'auth %s\r\n' $REDISCLI_AUTH >&3; read -r -t 60 reply <&3; [[ $reply = +OK* ]]"#;

/// Checks that the connection of [`CONNECT`] is closed, and where the Services lead.
const MOVED: &str = r#"timeout 5 cat <&3
eventually 'redis-cli -h $(service dd-redis) info replication | grep primary_port:1'
redis-cli -h $(service dd-redis-any) client info | grep 'laddr=[^ ]*:6378 '"#;

/// Checks that TLS has kept `extraArgs`, and that the certificate is valid for every Service.
const ENCRYPTED: &str = r#"kubectl get pod dd-redis-0 -o yaml | grep -e --redis-max-clients=5000
names=$(kubectl get service --selector app.kubernetes.io/instance=dd-redis -o 'jsonpath={.items[*].metadata.name}')
[ $(echo $names | wc -w) = 4 ]
for name in $names; do
    for host in $name $name.default.svc.cluster.local; do
        openssl s_client -connect $(service dd-redis-any):6379 -CAfile ~/certs/redis/ca.pem \
            -verify_return_error -verify_hostname $host < /dev/null
    done
done
eventually 'redis-cli $(tls) -h $(service dd-redis-primary) -p 6380 info replication | grep primary_port:1'"#;

/// Discovers the pods as the PodMonitor does, under a job name that the rules do not know.
const PROMETHEUS: &str = r#"cat > ~/prometheus.yml <<END
global: {scrape_interval: 2s, evaluation_interval: 2s}
rule_files: [rules.yml]
scrape_configs:
  - job_name: default/dd-redis
    kubernetes_sd_configs: [{role: pod, kubeconfig_file: /steps/admin.conf}]
    relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics, action: keep}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
END
start prometheus --config.file ~/prometheus.yml --storage.tsdb.path ~/tsdb --query.lookback-delta 10s"#;

pub(super) fn test(sandbox: &Sandbox) -> Result<()> {
    let step = |name, script: &str| step(sandbox, name, script);
    let images = format!(
        "{}images=$(grep -o '[^ ]*/kubectl:.*' src/dd-extension/packaging/kubernetes/backup.yaml)
        image $images -C /opt/k8s/bin kubectl
        (cd src; {})",
        docker::START,
        deploying("docker build")?,
    );
    sandbox.step("start Kubernetes", &(images + cluster::START))?;
    step("render the chart's values", VALUES)?;
    install(sandbox)?;
    test_queue(sandbox)?;
    step(
        "a scheduled backup",
        &format!(
            "{}\ncp ~/volumes/*/????-??-??.dd monday.dd; cp ~/writes ~/saved",
            documented("backups.md", "backup.yaml")?
        ),
    )?;
    step(
        "alerts fire for a silent node and a total outage",
        "eventually 'fails fires DdNodeSilent'; fails fires DdClusterGone
        iptables -I OUTPUT -d $(address 2) -p tcp --dport 7480 -j REJECT
        eventually 'fires DdNodeSilent'; iptables -D OUTPUT 1
        kubectl scale statefulset/dd-redis --replicas 0; eventually 'fires DdClusterGone'
        eventually '[ -z \"$(kubectl get pod -l app.kubernetes.io/name=dd-node -o name)\" ]'",
    )?;
    step(
        "an isolated pod is not ready, and lost volumes start no cluster",
        "kubectl delete pvc data-dd-redis-0 data-dd-redis-1
        cut() { iptables $1 FORWARD -p udp -$2 $survivor -j DROP; }
        udp -I; kubectl scale statefulset/dd-redis --replicas 3
        eventually 'curl -f $(address 2):7480/readyz'
        survivor=$(address 2); cut -I s; cut -I d; udp -D
        sleep 20
        fails kubectl wait --for condition=Ready pod/dd-redis-2 --timeout 1s
        for n in 0 1; do ask $n status 2>&1 | grep -e --join-only; done
        cut -D s; cut -D d; intact",
    )?;
    step(
        "restore into empty volumes",
        &format!(
            "{}\ncp ~/saved ~/writes; intact",
            documented("backups.md", "kubectl exec -i")?
        ),
    )?;
    step(
        "start a lone survivor",
        &format!(
            "udp -I\n{}
            eventually 'kubectl wait --for condition=Ready pod/dd-redis-0 --timeout 1s'; has_writes 0",
            deploying("--set startupPeers=0")?
        ),
    )
}

fn step(sandbox: &Sandbox, name: &str, script: &str) -> Result<()> {
    sandbox.step(name, &format!("{FUNCTIONS}\n{HELPERS}{script}"))
}

fn deploying(text: &str) -> Result<String> {
    documented("deploying.md", text)
}

/// Installs the chart as documented. Then installs it again with its default values, and takes the
/// documented steps from there to the primary and to TLS.
fn install(sandbox: &Sandbox) -> Result<()> {
    // The image is already on the machine.
    let install = deploying("helm install")?.replace("registry.example.com/", "");
    let script = format!(
        "docker() {{ :; }}\n{install}
        export REDISCLI_AUTH=$(cat ~/redis-password)
        for n in 0 1 2; do eventually \"ask $n status --check\"; done
        eventually 'redis-cli -h $(service dd-redis) info replication | grep primary_port:1'
        helm uninstall dd-redis --wait
        kubectl delete pvc --selector app.kubernetes.io/instance=dd-redis"
    );
    step(sandbox, "install a healthy cluster", &script)?;
    let script = format!(
        "helm install dd-redis $chart --set 'extraArgs={{--redis-max-clients=5000}}'; rollout
        {PROMETHEUS}
        for n in 0 1 2; do eventually \"ask $n status --check\"; done
        for n in $(seq 500); do printf 'set key:%s %01000d\\n' $n $n; done | cli 0
        cli 0 incr writes > ~/writes; intact"
    );
    step(sandbox, "install with the default values", &script)?;
    let enable = documented("primary.md", "--reuse-values --set primary.default=true")?;
    let script = format!("{CONNECT}\n{enable}\n{MOVED}\nintact");
    step(sandbox, "move port 6379 to the primary", &script)?;
    let script = format!(
        "dd-node() {{ /opt/dd-node \"$@\"; }}
        change primary.enabled=true\n{}\n{ENCRYPTED}\nintact",
        deploying("create secret tls")?
    );
    step(sandbox, "enable TLS", &script)
}

/// Ends the primary in four ways, and resizes the cluster, while clients use `dd-redis`.
fn test_queue(sandbox: &Sandbox) -> Result<()> {
    let queue = Queue::start(sandbox, HELPERS, "$(service dd-redis):6379")?;
    for (name, script) in [
        ("a rollout", "change podAnnotations.revision=second"),
        ("delete the primary's pod", "kubectl delete pod $primary"),
        ("kill the primary's process", "crash $primary"),
        ("kill all nodes", "crash dd-redis-{0,1,2}"),
    ] {
        queue.failover(name, &format!("{script}; intact"))?;
    }
    queue.step(
        "grow, with a rolling restart and all options",
        &format!(
            "change {},{},networkPolicy.enabled=true,zoneSpread=ScheduleAnyway
            kubectl get networkpolicy dd-redis; intact
            change {}; intact; eventually 'has_writes 4'",
            deploying("joinOnly=true")?,
            deploying("probe=250")?,
            deploying("replicas=5")?,
        ),
    )?;
    // No metrics server runs, so the autoscaler only follows its bounds.
    queue.step(
        "an autoscaler keeps the size, grows and shrinks",
        &format!(
            "change {},replicas=0; eventually 'has_members 5'
            change replicas=8; eventually 'has_members 8'; intact
            change replicas=0,autoscaling.maxReplicas=3; eventually 'has_members 3'; intact
            change autoscaling.maxReplicas=0,probe=0; intact
            kubectl delete pvc data-dd-redis-{{3..7}}",
            deploying("autoscaling.maxReplicas=")?,
        ),
    )?;
    queue.stop()
}

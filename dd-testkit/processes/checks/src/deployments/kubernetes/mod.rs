//! The Helm chart with its primary port, the scheduled backups and the alert rules.

mod cluster;
mod queue;

use anyhow::Result;

use super::sandbox::Sandbox;
use super::{docker, documented};

/// `change VALUES` upgrades the release, and `intact` checks that the first three pods have every
/// write. `cli` uses TLS once the pods have a certificate.
const HELPERS: &str = r#"cd src
chart=dd-extension/packaging/helm/dd-redis
change() { helm upgrade dd-redis $chart --reuse-values --set "$1"; }
rollout() { kubectl rollout status statefulset/dd-redis --timeout 180s; }
address() { kubectl get pod dd-redis-$1 -o 'jsonpath={.status.podIP}'; }
tls() { if [ -f ~/redis.pem ]; then echo --tls --cacert ~/redis.pem; fi; }
cli() { timeout 5 redis-cli -e $(tls) -h "$(address $1)" "${@:2}"; }
ask() { kubectl exec dd-redis-$1 -- dd-node "${@:2}"; }
has_writes() { [ "$(cli $1 get writes)" = "$(cat ~/writes)" ] && [ "$(cli $1 dbsize)" = 501 ]; }
intact() { rollout; for n in 0 1 2; do eventually "has_writes $n"; done; cli 1 incr writes > ~/writes; }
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
    let step = |name, script: &str| sandbox.step(name, &format!("{HELPERS}{script}"));
    let deploying = |text| documented("deploying.md", text);
    let images = format!(
        "{}kubectl=$(grep -o '[^ ]*/kubectl:.*' src/dd-extension/packaging/kubernetes/backup.yaml)
        image $kubectl -C /opt/k8s/bin kubectl
        (cd src; {})",
        docker::START,
        deploying("docker build")?,
    );
    sandbox.step("start Kubernetes", &(images + cluster::START))?;
    step("render the chart's values", VALUES)?;
    // The image is already on the machine.
    let install = deploying("helm install")?.replace("registry.example.com/", "");
    step(
        "install a healthy cluster",
        &format!(
            "docker() {{ :; }}\n{install}\n{PROMETHEUS}
            export REDISCLI_AUTH=$(cat ~/redis-password)
            for n in 0 1 2; do eventually \"ask $n status --check\"; done
            for n in $(seq 500); do printf 'set key:%s %01000d\\n' $n $n; done | cli 0
            cli 0 incr writes > ~/writes; intact"
        ),
    )?;
    queue::start(sandbox)?;
    queue::test_failovers(sandbox)?;
    queue::step(
        sandbox,
        "grow, with a rolling restart and all options",
        &format!(
            "change {},{},networkPolicy.enabled=true,zoneSpread=ScheduleAnyway
            kubectl get networkpolicy dd-redis; intact
            change {}; intact; eventually 'has_writes 4'",
            deploying("nodes=5")?,
            deploying("joinOnly=true")?,
            deploying("replicas=0")?,
        ),
    )?;
    queue::step(
        sandbox,
        "shrink",
        &format!(
            "{}; ask 3 leave; change nodes=3; intact; {}",
            deploying("-- dd-node leave")?,
            deploying("delete pvc data-dd-redis-3")?,
        ),
    )?;
    queue::stop(sandbox)?;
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

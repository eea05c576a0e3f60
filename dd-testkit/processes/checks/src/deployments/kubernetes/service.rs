//! The `service` example with the manifests and commands of `docs/embedding.md`.

use std::fs;
use std::path::Path;

use anyhow::Result;

use super::cluster;
use crate::deployments::docker;
use crate::deployments::sandbox::Sandbox;
use crate::manual::documented;

/// `write` sends requests through the Service until `~/stop` exists, and notes each result.
/// `settled COUNT [KIND]` waits until that many pods remain, each with that many members and with
/// no problem but `KIND` and lag. `intact` ends the writes, and checks that none failed or is
/// missing.
const HELPERS: &str = r#"
addresses() { kubectl get pod -l app=shop -o 'jsonpath={.items[*].status.podIP}'; }
write() {
    local url=$(kubectl get service shop -o 'jsonpath={.spec.clusterIP}')/hits
    eventually "curl -f -m 2 $url"; rm -f ~/stop ~/stopped
    setsid bash -c "until [ -e ~/stop ]; do curl -s -m 30 -X POST -w '%{http_code}\n' $url; sleep 0.05; done >> ~/replies; touch ~/stopped" \
        < /dev/null > /dev/null 2>&1 &
}
has_members() {
    [ $(kubectl get pod -l app=shop -o name | wc -l) = $1 ] && [ $(addresses | wc -w) = $1 ] || return
    [ $(kubectl get pod -l app=shop --no-headers | grep -c ' 1/1 ') = $1 ] || return
    for address in $(addresses); do
        curl -sf $address:7480/metrics > ~/metrics && grep -Fx "dd_members{state=\"up\"} $1" ~/metrics || return
        if grep '^dd_problems.* [1-9]' ~/metrics | grep -Ev "\"(behind|${2:-none})\""; then return 1; fi
    done
}
settled() { eventually "has_members $*"; }
all_report() { for address in $(addresses); do curl -sf $address:7480/metrics | grep -Fx "$1" || return; done; }
await_down() { eventually "all_report 'dd_members{state=\"down\"} $1'"; }
intact() {
    touch ~/stop; eventually '[ -e ~/stopped ]'
    [ -s ~/replies ]; fails grep -vx 200 ~/replies
    for address in $(addresses); do eventually "[ \$(curl -sf $address:8080/hits) = $(wc -l < ~/replies) ]"; done
}
bounds() { kubectl patch hpa shop --patch "{\"spec\": {\"minReplicas\": $1, \"maxReplicas\": $1}}"; }
"#;

/// Builds the image `shop`.
const IMAGE: &str = r#"ldd shop | grep -o '\s/[^ ]*' | xargs -r cp -L --parents -t base
tar -C base -c . -C /steps shop | docker import --change 'ENTRYPOINT ["/shop"]' - shop
"#;

/// Scales from 8 pods to 3 while no pod reaches another, so that five end without leaving.
const LOSE_FIVE: &str = r#"bounds 8; settled 8
iptables -I FORWARD -p udp --dport 7400 -j DROP
bounds 3; eventually '[ $(kubectl get pod -l app=shop -o name | wc -l) = 3 ]'
iptables -D FORWARD 1
await_down 5
eventually 'all_report "dd_problems{kind=\"cut_off\",severity=\"critical\"} 1"'"#;

/// Creates the Deployment with an image that does not exist, and then corrects it. The broken pods
/// stay, and keep the good one from starting a cluster.
const MISSPELL: &str = r#"sed 's/image: shop/image: shpo/; s/IfNotPresent/Never/' deployment.yaml > misspelt.yaml
kubectl apply -f misspelt.yaml; eventually '[ $(addresses | wc -w) = 3 ]'
kubectl apply -f deployment.yaml; eventually '[ $(addresses | wc -w) = 4 ]'
eventually 'kubectl logs -l app=shop --ignore-errors --tail 20 | grep "scale it to 0"'
fails kubectl rollout status deployment/shop --timeout 1s"#;

/// Gives the Deployment a fixed size, as it may have had before it got an autoscaler.
const FIX_SIZE: &str = r#"kubectl delete hpa shop
sed '/^---/,$d; s/^spec:/spec:\n  replicas: 5/' deployment.yaml | kubectl apply -f -; settled 5
sed '/^---/,$d' deployment.yaml > without-replicas.yaml"#;

fn printed(text: &str) -> Result<String> {
    documented("embedding.md", text)
}

/// Starts Kubernetes with the images, the secret and the Services.
fn start(sandbox: &Sandbox, program: &Path) -> Result<()> {
    fs::copy(program, sandbox.steps_dir().join("shop"))?;
    for (file, text) in [
        ("services.yaml", "clusterIP: None"),
        ("deployment.yaml", "kind: Deployment"),
        ("stateful-set.yaml", "kind: StatefulSet"),
        ("shop-admin.yaml", "metadata: {name: shop-admin}"),
    ] {
        fs::write(sandbox.steps_dir().join(file), printed(text)?)?;
    }
    let start = format!(
        "{}{IMAGE}(cd src; {})
        docker tag $(docker images dd-node --format '{{{{.ID}}}}') dd-node
        images=shop{}
        {}
        kubectl apply -f services.yaml",
        docker::START,
        documented("deploying.md", "docker build")?,
        cluster::START,
        printed("create secret")?,
    );
    sandbox.step("start Kubernetes", &start)
}

pub(in crate::deployments) fn test_deployment(sandbox: &Sandbox, program: &Path) -> Result<()> {
    let step = |name, script: &str| sandbox.step(name, &format!("{HELPERS}{script}"));
    start(sandbox, program)?;
    let remove = printed("dd-node remove")?;

    let script = format!(
        "{MISSPELL}\n{}\nsettled 3",
        printed("deployment/shop --replicas 0")?,
    );
    step("apply a broken Deployment, and repair it", &script)?;
    let script = format!(
        "{FIX_SIZE}\n{}\nkubectl apply -f deployment.yaml
        [ $(kubectl get deployment shop -o 'jsonpath={{.spec.replicas}}') = 5 ]; settled 5
        bounds 3; settled 3",
        printed("set-last-applied")?,
    );
    step("hand a fixed size over to the autoscaler", &script)?;
    // No metrics server runs, so the autoscaler only follows its bounds.
    step(
        "scale from 3 to 8 to 3 under requests",
        "write; bounds 8; settled 8; bounds 3; settled 3; intact",
    )?;
    step(
        "a rollout under requests",
        "write; kubectl rollout restart deployment/shop
        kubectl rollout status deployment/shop; settled 3; intact",
    )?;
    step(
        "remove five lost pods of eight",
        &format!("{LOSE_FIVE}\nwrite\n{remove}\nsettled 3 removed_member_awaited; intact"),
    )
}

pub(in crate::deployments) fn test_stateful_set(sandbox: &Sandbox, program: &Path) -> Result<()> {
    let step = |name, script: &str| sandbox.step(name, &format!("{HELPERS}{script}"));
    start(sandbox, program)?;
    step(
        "apply the StatefulSet",
        "kubectl apply -f stateful-set.yaml; settled 3",
    )?;
    let cycle = "write; bounds 8; settled 8; bounds 3; settled 3; intact";
    step("scale it from 3 to 8 to 3 under requests", cycle)?;
    step("the same on the old volumes", cycle)?;
    step(
        "a rollout of five pods under requests",
        "write; bounds 5; settled 5; kubectl rollout restart statefulset/shop
        kubectl rollout status statefulset/shop; settled 5; bounds 3; settled 3; intact",
    )
}

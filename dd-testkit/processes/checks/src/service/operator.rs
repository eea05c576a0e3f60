//! Runs the commands that the manual gives to an operator, with stand-ins for `kubectl`.

use anyhow::{Result, bail, ensure};
use dd_processes::cluster::PollTimeout;
use dd_testkit::process::node_command;

use super::pods::{Pods, signal_program};
use super::{Programs, manifest};
use crate::manual::documented;

const ADMIN: &str = "shop-admin";

/// The `kubectl` for the commands between the start and the deletion of the admin pod.
const KUBECTL: &str = r#"kubectl() {
    case "$*" in
        "exec shop-admin -- dd-node "*) shift 4; "$NODE" "$@" ;;
        "get pod $3 --ignore-not-found -o name") case " $PODS " in *" $3 "*) echo "pod/$3" ;; esac ;;
        *) echo "unexpected: kubectl $*" >&2; return 1 ;;
    esac
}"#;

/// Once most pods have vanished, the others have no majority until the manual's commands have run.
pub(super) fn remove_lost_pods(programs: &Programs) -> Result<()> {
    let mut pods = Pods::new(programs, manifest::deployment()?, 8)?;
    pods.start(0..3)?;
    pods.start(3..8)?;
    pods.await_members(8, 0)?;
    pods.kill(0..5)?;
    pods.under_load(|pods| {
        pods.await_members(3, 5)?;
        pods.await_problems(&["cut_off"])?;
        // A replacement serves, but does not bring the majority back. It has a lost pod's address.
        pods.start([0])?;
        pods.await_members(4, 5)?;
        remove_members(pods)?;
        pods.await_members(4, 0)
    })?;
    pods.await_problems(&["removed_member_awaited"])?;
    pods.ensure_majority()
}

/// Runs the commands of "Removing a member".
fn remove_members(pods: &Pods) -> Result<()> {
    let commands = documented("embedding.md", "dd-node remove")?;
    let [apply, wait, ref script @ .., delete] = Vec::from_iter(commands.lines())[..] else {
        bail!("unexpected: {commands}");
    };
    let is_framed = apply == "kubectl apply -f shop-admin.yaml"
        && wait.starts_with("kubectl wait --for condition=Ready pod/shop-admin")
        && delete == "kubectl delete pod shop-admin";
    ensure!(is_framed, "unexpected: {commands}");

    let host = pods.spare_host();
    let mut admin = pods.start_server(ADMIN, &manifest::admin_pod()?)?;
    let timeout = PollTimeout::begin();
    while !pods.client.probe(host, "/readyz") {
        timeout.wait(format_args!("dd-node is not ready:\n{}", pods.log(host)?))?;
    }
    let mut shell = node_command("bash");
    shell.args(["-ec", &format!("{KUBECTL}\n{}", script.join("\n"))]);
    shell.env("NODE", &pods.programs.node);
    shell.env("PODS", pods.names().join(" "));
    shell.envs(manifest::admin_pod()?);
    shell.env("DD_NODE_DATA", pods.volume(ADMIN));
    let output = shell
        .env("DD_NODE_CONTROL", pods.control_socket())
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    // The pods may be first to remove the last members.
    let was_removed = |line: &str| line.ends_with("is no longer a member (state: removed)");
    let is_ok = output.status.success() && errors.lines().all(was_removed);
    ensure!(is_ok, "{errors}");
    signal_program(&admin, "TERM")?;
    ensure!(admin.end()?.success(), "{}", pods.log(host)?);
    ensure!(!pods.volume(ADMIN).exists(), "the admin pod has kept data");
    Ok(())
}

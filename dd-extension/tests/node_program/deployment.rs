//! Checks the Compose file, the Helm chart and the configuration in `docs/deploying.md`, as far as
//! that is possible without a container engine.

use std::collections::BTreeMap;
use std::process::{Command, Output, Stdio};

use crate::packages::{code_block, read, variables};
use crate::program::command;

const COMPOSE: &str = "dd-extension/packaging/compose/compose.yaml";
const CHART: &str = "dd-extension/packaging/helm/dd-redis";
const ONE_POD: &str = "statefulset.kubernetes.io/pod-name: ";
/// A nonexistent directory to use for the secret files, so that the node fails before it opens any
/// port.
const MISSING: &str = "/no/such/folder/";

/// Asserts that `node` accepts all of its options, and then fails on the missing cluster secret.
fn assert_valid(node: &mut Command) {
    let output = node.stdin(Stdio::null()).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    let expected = format!("error: {MISSING}cluster-secret can't be read");
    assert!(errors.starts_with(&expected), "{errors}");
}

/// Returns the command of a container that runs the image.
fn container() -> Command {
    let mut node = command(&[]);
    node.envs(variables(&read("dd-extension/packaging/Dockerfile")));
    node
}

/// Asserts that the arguments in the StatefulSet `manifest` are valid and require a password.
fn assert_valid_pod(manifest: &str) {
    let manifest = manifest
        .replace("$(POD_NAME)", "dd-redis-0")
        .replace("=/secrets/", &format!("={MISSING}"));
    let arguments: Vec<&str> = (manifest.lines())
        .filter_map(|line| line.trim().strip_prefix("- "))
        .map(|item| item.trim_matches('"'))
        .filter(|item| item.starts_with("--"))
        .collect();
    let password = format!("--redis-password-file={MISSING}redis-password");
    assert!(arguments.contains(&password.as_str()), "{arguments:?}");
    assert_valid(container().args(arguments));
}

fn run_in_repository(program: &str, arguments: &[&str]) -> std::io::Result<Output> {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root).output()
}

#[test]
fn the_documented_configuration_is_valid() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = code_block("docs/deploying.md", "toml").replace("/etc/dd-node/", MISSING);
    std::fs::write(file.path(), config).unwrap();
    assert_valid(command(&["--config"]).arg(file.path()));
}

#[test]
fn the_compose_file_has_valid_options_and_one_node_for_queues() {
    let compose = read(COMPOSE).replace("/run/secrets/", MISSING);
    let options: BTreeMap<&str, &str> = (compose.lines())
        .filter_map(|line| line.trim().split_once(": "))
        .filter(|(name, _)| name.starts_with("DD_NODE_"))
        .map(|(name, value)| (name, value.trim_matches('"')))
        .collect();
    assert!(options.contains_key("DD_NODE_REDIS_PASSWORD_FILE"));
    assert_valid(container().envs(&options));
    let seeds: Vec<&str> = options["DD_NODE_SEED"].split(',').collect();
    assert_eq!(seeds.len().to_string(), options["DD_NODE_NODES"]);
    for seed in seeds {
        let service = seed.strip_suffix(":7400").unwrap();
        assert!(compose.contains(&format!("\n  {service}:\n")), "{service}");
        assert!(compose.contains(&format!("DD_NODE_NODE: {service}\n")));
    }
    assert_eq!(compose.matches("aliases: [dd-redis]").count(), 1);
    assert!(compose.contains(concat!("image: dd-node:", env!("CARGO_PKG_VERSION"))));
}

#[test]
fn the_chart_has_valid_options_and_one_pod_for_queues() {
    let nodes = read(&format!("{CHART}/templates/nodes.yaml"))
        .replace("{{ .Values.cluster }}", "shop")
        .replace("{{ .Values.name }}", "dd-redis")
        .replace("{{ int .Values.nodes }}", "3");
    assert_valid_pod(&nodes);
    let services = read(&format!("{CHART}/templates/services.yaml"));
    let mut services = services.split("\n---\n");
    let main = services.find(|service| service.contains("\n  name: {{ .Values.name }}\n"));
    assert!(main.unwrap().contains(ONE_POD));
    let alerts = read("dd-extension/packaging/prometheus/alerts.yml");
    assert_eq!(read(&format!("{CHART}/alerts.yml")), alerts);
    let version = concat!("appVersion: \"", env!("CARGO_PKG_VERSION"), "\"");
    assert!(read(&format!("{CHART}/Chart.yaml")).contains(version));
}

#[test]
fn both_services_of_the_manifests_select_the_same_pod() {
    let [new, old] = ["dd-redis", "redis"].map(|name| {
        let service = read(&format!("dd-extension/packaging/kubernetes/{name}.yaml"));
        let (_, spec) = service.split_once(&format!("\n  name: {name}\n")).unwrap();
        spec.to_owned()
    });
    assert!(new == old && new.contains(ONE_POD), "{new}");
}

#[test]
#[ignore = "needs helm"]
fn helm_renders_the_chart() {
    let lint = run_in_repository("helm", &["lint", "--strict", CHART]).unwrap();
    assert!(lint.status.success(), "{lint:?}");
    let render = |values: &str| {
        // The release name must not determine the names of the Services.
        let arguments = ["template", "redis", CHART, "--set", values];
        let output = run_in_repository("helm", &arguments).unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        output.status.success().then_some(text)
    };
    let default = render("").unwrap();
    assert_valid_pod(&default);
    let mut names = (default.lines()).filter_map(|line| line.strip_prefix("  name: "));
    assert!(names.clone().count() == 5 && names.all(|name| name.starts_with("dd-redis")));

    // Switching the Service to another pod must change nothing else, so that no pod restarts.
    let [first, second] = [0, 1].map(|pod| format!("{ONE_POD}dd-redis-{pod}\n"));
    assert!(default.contains(&first));
    assert_eq!(render("redisPod=1"), Some(default.replace(&first, &second)));

    let growing = render("nodes=5,replicas=3,extraArgs={--evict=cache:}").unwrap();
    for line in ["replicas: 3\n", "--nodes=5\n", "\"--evict=cache:\"\n"] {
        assert!(growing.contains(line), "{line}");
    }
    assert_valid_pod(&growing);
    for invalid in ["name=redis", "redisPod=3", "nodes=0"] {
        assert_eq!(render(invalid), None, "{invalid}");
    }
}

#[test]
#[ignore = "needs Docker Compose"]
fn compose_accepts_the_file() {
    let config = ["compose", "--file", COMPOSE, "config", "--format", "json"];
    let output = run_in_repository("docker-compose", &config[1..])
        .or_else(|_| run_in_repository("docker", &config))
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let project: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let services = project["services"].as_object().unwrap();
    assert_eq!(services.len(), 3);
    for (name, service) in services {
        let options = &service["environment"];
        assert_eq!(options["DD_NODE_NODE"], name.as_str());
        assert_eq!(service["ports"][0]["host_ip"], "127.0.0.1");
        let secrets = service["secrets"].as_array().unwrap();
        for option in ["DD_NODE_SECRET_FILE", "DD_NODE_REDIS_PASSWORD_FILE"] {
            let file = options[option].as_str().unwrap();
            let source = file.strip_prefix("/run/secrets/").unwrap();
            assert!(secrets.iter().any(|secret| secret["source"] == source));
        }
    }
}

//! Checks the Compose file, the Helm chart and the configuration in `docs/deploying.md`, as far as
//! that is possible without a container engine.

use std::collections::BTreeMap;
use std::process::{Command, Output, Stdio};

use crate::packages::{code_block, read, variables};
use crate::program::command;

const COMPOSE: &str = "dd-extension/packaging/compose/compose.yaml";
const COMPOSE_PRIMARY: &str = "dd-extension/packaging/compose/primary.yaml";
const COMPOSE_DEFAULT: &str = "dd-extension/packaging/compose/primary-default.yaml";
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
    let users = format!("--redis-users={MISSING}redis-users");
    let is_protected = arguments.iter().any(|it| *it == password || *it == users);
    assert!(is_protected, "{arguments:?}");
    assert_valid(container().args(arguments).envs(pod_variables(&manifest)));
}

/// Returns the `DD_NODE_*` variables that the StatefulSet `manifest` sets.
fn pod_variables(manifest: &str) -> BTreeMap<&str, &str> {
    (manifest.lines())
        .filter_map(|line| line.trim().strip_prefix("- {name: ")?.strip_suffix('}'))
        .filter_map(|entry| entry.split_once(", value: "))
        .map(|(name, value)| (name, value.trim_matches('"')))
        .collect()
}

/// Returns the first object among `manifests` that contains `text`.
fn object<'a>(manifests: &'a str, text: &str) -> &'a str {
    let mut objects = manifests.split("\n---\n");
    objects.find(|object| object.contains(text)).unwrap()
}

/// Returns the `DD_NODE_*` variables that the Compose file `compose` sets.
fn compose_options(compose: &str) -> BTreeMap<&str, &str> {
    (compose.lines())
        .filter_map(|line| line.trim().split_once(": "))
        .filter(|(name, _)| name.starts_with("DD_NODE_"))
        .map(|(name, value)| (name, value.trim_matches('"')))
        .collect()
}

fn run_in_repository(program: &str, arguments: &[&str]) -> std::io::Result<Output> {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root).output()
}

/// Returns the manifests of the chart with `values`, or `None` if Helm rejects them.
fn render(values: &str) -> Option<String> {
    // The release name must not determine the names of the Services.
    let arguments = ["template", "redis", CHART, "--set", values];
    let output = run_in_repository("helm", &arguments).unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    output.status.success().then_some(text)
}

/// Returns the project that Docker Compose builds from `files`.
fn compose_project(files: &[&str]) -> serde_json::Value {
    let mut config = vec!["compose"];
    config.extend(files.iter().flat_map(|file| ["--file", file]));
    config.extend(["config", "--format", "json"]);
    let output = run_in_repository("docker-compose", &config[1..])
        .or_else(|_| run_in_repository("docker", &config))
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn the_documented_configuration_is_valid() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = code_block("docs/deploying.md", "toml").replace("/etc/dd-node/", MISSING);
    std::fs::write(file.path(), config).unwrap();
    assert_valid(command(&["--config"]).arg(file.path()));
}

#[test]
fn the_recipes_put_a_durable_primary_on_port_6379() {
    let documented = code_block("docs/deploying.md", "toml");
    let packaged = read("dd-extension/packaging/dd-node.toml").replace("\n# ", "\n");
    for line in [
        "\nredis-primary = \"[::]:6379\"\n",
        "\nredis = \"localhost:6378\"\n",
        "\nacknowledge = \"disk\"\n",
    ] {
        assert!(
            documented.contains(line) && packaged.contains(line),
            "{line}"
        );
    }

    let compose = read(COMPOSE).replace("/run/secrets/", MISSING) + &read(COMPOSE_DEFAULT);
    let options = compose_options(&compose);
    assert_valid(container().envs(&options));
    assert_eq!(options["DD_NODE_REDIS_PRIMARY"], "[::]:6379");
    assert_eq!(options["DD_NODE_ACKNOWLEDGE"], "disk");
}

#[test]
fn the_compose_file_has_valid_options_and_one_node_for_queues() {
    let compose = read(COMPOSE).replace("/run/secrets/", MISSING);
    let options = compose_options(&compose);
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
fn the_compose_files_have_valid_options_for_the_primary_port() {
    let compose = read(COMPOSE).replace("/run/secrets/", MISSING) + &read(COMPOSE_PRIMARY);
    let options = compose_options(&compose);
    assert_valid(container().envs(&options));
    let (_, port) = options["DD_NODE_REDIS_PRIMARY"].rsplit_once(':').unwrap();
    let published = (compose.lines())
        .filter(|line| line.contains("ports: ") && line.ends_with(&format!(":{port}\"]")))
        .count();
    assert_eq!(published.to_string(), options["DD_NODE_NODES"]);
}

#[test]
fn the_chart_has_valid_options_and_one_pod_for_queues() {
    let nodes = read(&format!("{CHART}/templates/nodes.yaml"))
        .replace("{{ .Values.cluster }}", "shop")
        .replace("{{ .Values.name }}", "dd-redis")
        .replace("{{ int .Values.nodes }}", "3")
        .replace("{{ include \"dd-redis.seeds\" . }}", "dd-redis-nodes:7400")
        .replace("{{ include \"dd-redis.ordinaryPort\" . }}", "6378")
        .replace("[::]:{{ . }}", "[::]:6379")
        .replace("{{ int . }}", "250");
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
    let default = render("").unwrap();
    assert_valid_pod(&default);
    let mut names = (default.lines()).filter_map(|line| line.strip_prefix("  name: "));
    assert!(names.clone().count() == 5 && names.all(|name| name.starts_with("dd-redis")));

    // Switching the Service to another pod must change nothing else, so that no pod restarts.
    let [first, second] = [0, 1].map(|pod| format!("{ONE_POD}dd-redis-{pod}\n"));
    assert!(default.contains(&first));
    assert_eq!(render("redisPod=1"), Some(default.replace(&first, &second)));

    let grown = render("replicas=5,extraArgs={--evict=cache:}").unwrap();
    for line in ["replicas: 5\n", "--nodes=3\n", "\"--evict=cache:\"\n"] {
        assert!(grown.contains(line), "{line}");
    }
    assert_valid_pod(&grown);
    for invalid in ["name=redis", "redisPod=3", "nodes=0", "replicas=2"] {
        assert_eq!(render(invalid), None, "{invalid}");
    }
}

#[test]
#[ignore = "needs helm"]
fn helm_names_the_lowest_pods_as_seeds_and_scales_without_a_restart() {
    let seeds = "--seed=dd-redis-0.dd-redis-nodes:7400,dd-redis-1.dd-redis-nodes:7400,\
                 dd-redis-2.dd-redis-nodes:7400,dd-redis-nodes:7400\n";
    // `autoscaling` is null when `--reuse-values` upgrades from a chart without that value.
    let fixed = render("autoscaling=null").unwrap();
    assert!(fixed.contains(seeds) && !fixed.contains("HorizontalPodAutoscaler"));

    let scaled = render("replicas=4,autoscaling.maxReplicas=12").unwrap();
    assert!(!scaled.contains("WARNING"), "{scaled}");
    let autoscaler = object(&scaled, "kind: HorizontalPodAutoscaler\n");
    assert!(autoscaler.contains("minReplicas: 4\n  maxReplicas: 12\n"));
    let [before, after] = [&fixed, &scaled].map(|it| object(it, "kind: StatefulSet\n").trim());
    assert_eq!(before.replace("replicas: 3", "replicas: 4"), after);
    assert_eq!(render("autoscaling.maxReplicas=2"), None);
}

#[test]
#[ignore = "needs helm"]
fn helm_replaces_the_password_with_users_on_request() {
    for (values, has_users) in [("", false), ("redisUsers=true", true)] {
        let manifests = render(values).unwrap();
        assert_valid_pod(&manifests);
        assert_eq!(manifests.contains("--redis-users="), has_users);
        assert_eq!(manifests.contains("--redis-password-file="), !has_users);
    }
}

#[test]
#[ignore = "needs helm"]
fn helm_opens_the_primary_port_only_on_request() {
    // `primary` is null when `--reuse-values` upgrades a release from a chart without that value.
    for values in ["", "primary=null"] {
        let manifests = render(&format!("networkPolicy.enabled=true,{values}")).unwrap();
        assert!(!manifests.contains("6380"), "{manifests}");
    }
    assert_eq!(render("primary.enabled=yes"), None);

    let manifests = render("networkPolicy.enabled=true,primary.enabled=true").unwrap();
    assert!(!manifests.contains("WARNING"), "{manifests}");
    assert_valid_pod(&manifests);
    let object = |text| object(&manifests, text);
    let pods = object("kind: StatefulSet\n");
    assert!(pods.contains("- --redis-primary=[::]:6380\n"));
    assert!(pods.contains("{name: redis-primary, containerPort: 6380}"));
    let service = object("  name: dd-redis-primary\n");
    assert!(service.contains("port: 6380, targetPort: redis-primary}"));
    assert!(!service.contains(ONE_POD) && !service.contains("sessionAffinity"));
    // The first rule admits the other pods, and the second the clients.
    let policy = object("kind: NetworkPolicy\n");
    assert!(policy.contains("[{port: 7400, protocol: UDP}, {port: 6380}]"));
    assert!(policy.contains("[{port: 6379}, {port: 6380}]"));
}

#[test]
#[ignore = "needs helm"]
fn helm_leads_the_default_service_to_a_durable_primary_on_request() {
    for values in ["", "primary.enabled=true"] {
        let manifests = render(values).unwrap();
        assert!(pod_variables(&manifests).is_empty());
        assert!(manifests.contains(ONE_POD) && manifests.contains("--redis=[::]:6379\n"));
    }

    let manifests = render("primary.default=true,probe=250,networkPolicy.enabled=true").unwrap();
    assert!(!manifests.contains("WARNING"), "{manifests}");
    assert_valid_pod(&manifests);
    let variables = [("DD_NODE_ACKNOWLEDGE", "disk"), ("DD_NODE_PROBE", "250")];
    assert_eq!(pod_variables(&manifests), variables.into());
    assert!(!manifests.contains(ONE_POD));
    for (name, text) in [
        ("kind: StatefulSet\n", "--redis-primary=[::]:6379\n"),
        ("kind: StatefulSet\n", "redis-primary, containerPort: 6379}"),
        ("kind: StatefulSet\n", "--redis=[::]:6378\n"),
        ("kind: StatefulSet\n", "redis, containerPort: 6378}"),
        (
            "Service\nmetadata:\n  name: dd-redis\n",
            "6379, targetPort: redis-primary}",
        ),
        ("  name: dd-redis-any\n", "6379, targetPort: redis}"),
        ("kind: NetworkPolicy\n", "protocol: UDP}, {port: 6379}]"),
        ("kind: NetworkPolicy\n", "[{port: 6378}, {port: 6379}]"),
    ] {
        assert!(object(&manifests, name).contains(text), "{name}: {text}");
    }
}

#[test]
#[ignore = "needs helm"]
fn helm_pauses_before_a_stop_and_lists_the_primary_port_for_meshes() {
    for (version, pause) in [
        ("1.29.4", "exec: {command: [sleep,"),
        ("1.30.1-eks", "sleep: {seconds"),
    ] {
        let arguments = [
            "template",
            CHART,
            "--set=primary.default=true",
            "--kube-version",
            version,
        ];
        let output = run_in_repository("helm", &arguments).unwrap();
        let manifests = String::from_utf8(output.stdout).unwrap();
        assert!(object(&manifests, "preStop").contains(pause), "{version}");
        assert!(object(&manifests, "clusterIP: None").contains("redis-primary, port: 6379"));
    }
}

#[test]
#[ignore = "needs helm"]
fn helm_adds_tls_to_the_extra_arguments() {
    let manifests = render("tlsSecret=certs,extraArgs={--evict=cache:}").unwrap();
    assert!(!manifests.contains("WARNING"), "{manifests}");
    assert_valid_pod(&manifests);
    let variables = [
        ("DD_NODE_REDIS_CERT", "/tls/tls.crt"),
        ("DD_NODE_REDIS_KEY", "/tls/tls.key"),
    ];
    assert_eq!(pod_variables(&manifests), variables.into());
    for text in [
        "--evict=cache:",
        "mountPath: /tls,",
        "secretName: \"certs\"",
    ] {
        assert!(manifests.contains(text), "{text}");
    }
}

#[test]
#[ignore = "needs Docker Compose"]
fn compose_leads_every_published_port_to_the_primary() {
    let project = compose_project(&[COMPOSE, COMPOSE_DEFAULT]);
    let services = project["services"].as_object().unwrap();
    assert_eq!(services.len(), 3);
    for (name, service) in services {
        assert_eq!(service["environment"]["DD_NODE_REDIS_PRIMARY"], "[::]:6379");
        let ports = service["ports"].as_array().unwrap();
        assert!(ports.len() == 1 && ports[0]["target"] == 6379, "{name}");
        let cache = name.replace("redis", "redis-cache");
        let aliases = &service["networks"]["default"]["aliases"];
        assert_eq!(*aliases, serde_json::json!(["dd-redis", cache]));
    }
}

#[test]
#[ignore = "needs Docker Compose"]
fn compose_accepts_the_file() {
    let project = compose_project(&[COMPOSE]);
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

#[test]
#[ignore = "needs Docker Compose"]
fn compose_adds_the_primary_port_to_every_node() {
    let project = compose_project(&[COMPOSE, COMPOSE_PRIMARY]);
    let services = project["services"].as_object().unwrap();
    assert_eq!(services.len(), 3);
    for (name, service) in services {
        assert_eq!(service["environment"]["DD_NODE_REDIS_PRIMARY"], "[::]:6380");
        let ports = service["ports"].as_array().unwrap();
        let targets: Vec<_> = ports.iter().map(|port| &port["target"]).collect();
        assert_eq!(targets, [6379, 6380], "{name}");
        assert!(ports.iter().all(|port| port["host_ip"] == "127.0.0.1"));
        let aliases = service["networks"]["default"]["aliases"]
            .as_array()
            .unwrap();
        assert!(aliases.contains(&"dd-redis-primary".into()), "{name}");
        assert_eq!(aliases.contains(&"dd-redis".into()), name == "dd-redis-1");
    }
}

//! Checks that the Docker image, systemd unit and Kubernetes manifests pass valid options to
//! `dd-node`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::get;
use crate::program::{Program, command};

/// Returns the first code block of the page `file` that starts with `start`, which includes the
/// language.
pub(crate) fn code_block(file: &str, start: &str) -> String {
    let page = read(file);
    let mut blocks = page.split("```").skip(1).step_by(2);
    let block = blocks.find(|block| block.starts_with(start)).unwrap();
    block.split_once('\n').unwrap().1.to_owned()
}

pub(crate) fn read(file: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    std::fs::read_to_string(root.join(file)).unwrap()
}

/// Checks that systemd does not restart the node after an invalid option. It only restarts the node
/// after other failures, which may be temporary.
#[test]
fn the_service_does_not_restart_after_an_invalid_option() {
    let unit = read("dd-extension/packaging/systemd/dd-node.service");
    let place = tempfile::tempdir().unwrap();
    let options = place.path().join("dd-node.toml");
    std::fs::write(&options, "lisen = \"127.0.0.1:0\"").unwrap();
    let config = ["--config", options.to_str().unwrap()];
    for wrong in [&["--lisen", "127.0.0.1:0"][..], &config] {
        let status = command(wrong).output().unwrap().status.code().unwrap();
        let line = format!("\nRestartPreventExitStatus={status}\n");
        assert!(unit.contains(&line), "{wrong:?}: {status}");
    }
}

/// Asserts that `command` fails on the missing certificates. They are loaded after all options have
/// been parsed and before the node does anything else.
fn takes_all(command: &mut Command) {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    let missing = errors.starts_with("error: ") && errors.contains("/ca.pem can't be read: ");
    assert!(output.status.code() == Some(1) && missing, "{errors}");
}

#[test]
fn the_service_uses_only_valid_options() {
    let (folder, place) = ("/etc/dd-node", tempfile::tempdir().unwrap());
    let here = place.path().to_str().unwrap();
    let options = read("dd-extension/packaging/dd-node.toml").replace(folder, here);
    std::fs::write(place.path().join("dd-node.toml"), options).unwrap();
    let unit = read("dd-extension/packaging/systemd/dd-node.service").replace(folder, here);
    let start = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart="));
    let arguments: Vec<&str> = start.unwrap().split(' ').skip(1).collect();
    assert!(!arguments.is_empty());
    takes_all(&mut command(&arguments));
}

#[test]
fn the_packaged_configuration_offers_valid_redis_options() {
    let place = tempfile::tempdir().unwrap();
    let options = read("dd-extension/packaging/dd-node.toml")
        .replace("/etc/dd-node", place.path().to_str().unwrap())
        .replace("\n# redis", "\nredis");
    assert!(options.contains("\nredis-primary = "), "{options}");
    let file = place.path().join("dd-node.toml");
    std::fs::write(&file, options).unwrap();
    takes_all(command(&["--config"]).arg(file));
}

#[test]
fn the_service_waits_for_the_clock_and_has_files_for_all_clients() {
    use dd_extension::redis::{MAX_CLIENTS, RESERVED_FILES};
    use dd_extension::status_page::MAX_FEEDS;

    let unit = read("dd-extension/packaging/systemd/dd-node.service");
    let value = |key: &str| {
        unit.lines()
            .find_map(|line| line.strip_prefix(key))
            .unwrap()
    };
    assert!(value("After=").contains("time-sync.target"));
    let files: usize = value("LimitNOFILE=").parse().unwrap();
    assert!(files >= MAX_CLIENTS + MAX_FEEDS + RESERVED_FILES, "{files}");
}

#[test]
fn only_a_purge_removes_the_key_and_the_data() {
    let place = tempfile::tempdir().unwrap();
    let root = place.path();
    let script = read("dd-extension/packaging/debian/postrm");
    let script = ["/etc/", "/var/lib/", "/run/"]
        .iter()
        .fold(script, |script, path| {
            script.replace(path, &format!("{}{path}", root.display()))
        });
    let files = ["etc/dd-node/node.key", "var/lib/dd-node/00000001.dd"];
    for file in files {
        let path = root.join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "").unwrap();
    }
    for (action, is_there) in [("remove", true), ("upgrade", true), ("purge", false)] {
        let run = Command::new("sh")
            .args(["-c", &script, "postrm", action])
            .status();
        assert!(run.unwrap().success(), "{action}");
        for file in files {
            let folder = root.join(file);
            assert_eq!(folder.parent().unwrap().exists(), is_there, "{action}");
        }
    }
}

/// Runs `postinst` with the configuration `options`, beside a service that `is_active` or not.
/// Returns its output, in which the stand-in for `systemctl` notes a restart.
fn configure_package(options: &str, is_active: bool) -> Output {
    let place = tempfile::tempdir().unwrap();
    let here = place.path().to_str().unwrap();
    for (file, text) in [
        ("dd-node.toml", options.replace("/etc/dd-node", here)),
        ("cluster-secret", "0123456789abcdef".repeat(4)),
        ("redis-password", "fedcba9876543210".repeat(4)),
    ] {
        let text = text.replace("/var/lib/dd-node", &format!("{here}/data"));
        std::fs::write(place.path().join(file), text).unwrap();
    }
    let stand_ins = format!(
        r#"chgrp() {{ :; }}
        runuser() {{ shift 4; "$NODE" "$@"; }}
        systemctl() {{ case "$*" in *is-active*) {is_active} ;; *restart*) echo restarted ;; esac; }}"#
    );
    let script = read("dd-extension/packaging/debian/postinst")
        .replace("systemd-sysusers", ":")
        .replace("/run/systemd/system", here)
        .replace("/etc/dd-node", here);
    let mut shell = dd_testkit::process::node_command("sh");
    shell.args(["-c", &format!("{stand_ins}\n{script}")]);
    shell.env("NODE", command(&[]).get_program());
    shell.args(["postinst", "configure"]).output().unwrap()
}

#[test]
fn an_upgrade_fails_instead_of_stopping_a_node_whose_options_are_refused() {
    // Keep the seeds on this machine, in case they are resolved.
    let documented = code_block("docs/deploying.md", "toml");
    let documented = ["n1:", "n2:", "n3:"]
        .iter()
        .fold(documented, |file, host| file.replace(host, "localhost:"));
    let has_restarted = |output: &Output| output.stdout.ends_with(b"restarted\n");
    let upgrade = configure_package(&documented, true);
    assert!(
        upgrade.status.success() && has_restarted(&upgrade),
        "{upgrade:?}"
    );

    let outdated = documented + "bootstrap-with-all = true\n";
    let upgrade = configure_package(&outdated, true);
    let errors = String::from_utf8_lossy(&upgrade.stderr);
    assert!(
        !upgrade.status.success() && !has_restarted(&upgrade),
        "{upgrade:?}"
    );
    for text in ["bootstrap-with-all", "Remove it", "dpkg --configure"] {
        assert!(errors.contains(text), "{errors}");
    }
    // A first installation has no valid options yet.
    assert!(configure_package(&outdated, false).status.success());
}

/// Runs the command behind `systemctl reload dd-node`.
#[test]
fn the_service_reloads_a_running_node() {
    let unit = read("dd-extension/packaging/systemd/dd-node.service");
    let place = tempfile::tempdir().unwrap();
    let options = place.path().join("dd-node.toml");
    let unit = unit.replace("/etc/dd-node/dd-node.toml", options.to_str().unwrap());
    let reload = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecReload="));
    let reload: Vec<&str> = reload.unwrap().split(' ').skip(1).collect();
    let data = place.path().join("data");
    std::fs::write(&options, format!("data = {data:?}")).unwrap();
    let data = ["--data", data.to_str().unwrap()];
    let mut node = Program::start(&[&crate::program::ALONE[..], &data].concat());
    assert_eq!(node.ask("ready"), "ok ready");
    let output = command(&reload).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    node.kill();
    assert!(!command(&reload).output().unwrap().status.success());
}

#[test]
fn the_image_and_the_manifests_use_only_valid_options() {
    let image = read("dd-extension/packaging/Dockerfile");
    let variables = variables(&image);
    let manifest =
        read("dd-extension/packaging/kubernetes/nodes.yaml").replace("/certs/", "/no/such/folder/");
    let arguments = manifest
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- --"));
    let arguments: Vec<String> = arguments.map(|argument| format!("--{argument}")).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    assert!(variables.len() == 4 && arguments.len() == 5);
    takes_all(command(&arguments).envs(variables));
}

/// Returns the `DD_NODE_*` variables that `image` sets.
pub(crate) fn variables(image: &str) -> BTreeMap<&str, &str> {
    let pairs = image
        .split_whitespace()
        .filter_map(|word| word.split_once('='));
    pairs
        .filter(|(name, _)| name.starts_with("DD_NODE_"))
        .collect()
}

#[test]
fn probes_use_endpoints_that_a_node_serves() {
    let image = read("dd-extension/packaging/Dockerfile");
    let nodes = read("dd-extension/packaging/kubernetes/nodes.yaml");
    let (_, port) = variables(&image)["DD_NODE_METRICS"]
        .rsplit_once(':')
        .unwrap();
    assert!(nodes.contains(&format!("{{name: metrics, containerPort: {port}}}")));
    // Without `-Y off`, wget would send the request to a configured proxy.
    let wget = format!(r#""-Y", "off", "-O", "/dev/null", "http://127.0.0.1:{port}/"#);
    let (_, asked) = image.split_once(&wget).unwrap();
    let mut asked = BTreeSet::from([asked.split('"').next().unwrap()]);
    let probes = nodes.split("{path: /").skip(1);
    asked.extend(probes.map(|probe| probe.split_once(", port: metrics}").unwrap().0));
    assert_eq!(asked.len(), 2, "healthy and ready: {asked:?}");
    let options = ["--nodes", "1", "--metrics", "127.0.0.1:0"];
    let mut node = Program::start(&[&["--dev", "secret", "--node", "a"], &options[..]].concat());
    let metrics = node.line();
    assert_eq!(node.ask("ready"), "ok ready");
    let address = metrics.strip_prefix("metrics http://").unwrap();
    let address = address.strip_suffix("/metrics").unwrap();
    for path in asked {
        let answer = get(address, &format!("/{path}"));
        assert!(answer.starts_with("HTTP/1.1 200 "), "{path}: {answer}");
    }
}

/// Checks that the manifests only refer to objects that they define. Kubernetes accepts a dangling
/// reference, and the pods then wait for the missing object.
#[test]
fn references_in_the_manifests_resolve() {
    let [nodes, service, kustomization] = ["nodes", "service", "kustomization"]
        .map(|name| read(&format!("dd-extension/packaging/kubernetes/{name}.yaml")));
    let value = |text: &str, key: &str| {
        let values = text.lines().map(|line| line.trim_start_matches([' ', '-']));
        let mut values = values.filter_map(|line| line.strip_prefix(key));
        values
            .next()
            .unwrap_or_else(|| panic!("no {key}"))
            .to_owned()
    };
    let name = value(&service, "name: ");
    assert_eq!(value(&nodes, "serviceName: "), name);
    assert!(service.contains("port: 7400,") && nodes.contains("containerPort: 7400,"));
    assert_eq!(
        value(&nodes, "fsGroup: "),
        value(&read("dd-extension/packaging/Dockerfile"), "USER ")
    );
    let count = value(&nodes, "replicas: ");
    assert_eq!(value(&nodes, "nodes="), count);
    let pod = value(&nodes, "name: ");
    let numbers = 0..count.parse::<usize>().unwrap();
    let named = numbers.clone().map(|at| format!("{pod}-{at}.{name}:7400,"));
    let named = String::from_iter(named);
    assert_eq!(value(&nodes, "seed="), format!("{named}{name}:7400"));
    for number in numbers {
        for ending in ["pem", "key"] {
            let file = format!("- certs/{pod}-{number}.{ending}\n");
            assert!(kustomization.contains(&file), "{file}");
        }
    }
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(value(&kustomization, "newTag: "), version);
    let page = read("docs/deploying.md");
    assert!(page.contains(&format!(
        "docker build --file dd-extension/packaging/Dockerfile --tag dd-node:{version} ."
    )));
}

//! The Dockerfile and the Compose file.

use anyhow::Result;

use super::documented;
use super::sandbox::Sandbox;

/// Starts Docker. There is no registry, so the base images are stand-ins: BusyBox with glibc, and a
/// `cargo` that copies the binary under test. `/steps/src` gets a writable copy of the packaging.
pub(super) const START: &str = r#"
start dockerd --dns 127.0.0.1 --default-ulimit nofile="$(ulimit -Hn)"
mkdir -p base/{bin,etc,tmp,usr/local/bin} src/dd-extension
cp -r /source/dd-extension/packaging src/dd-extension/
cp /usr/bin/busybox base/bin/
for tool in $(busybox --list | grep -vx 'busybox\|adduser'); do ln -s busybox base/bin/$tool; done
ldd /opt/dd-node /opt/k8s/bin/kubectl | grep -o '\s/[^ ]*' | sort -u | xargs -r cp -L --parents -t base
echo 'root:x:0:0::/root:/bin/sh' > base/etc/passwd
printf '#!/bin/sh\necho "$5:x:$4:$4::/:/bin/sh" >> /etc/passwd; echo "$5:x:$4:" >> /etc/group\n' | install /dev/stdin base/bin/adduser
printf '#!/bin/sh\ninstall -D /dd-node target/release/dd-node\n' | install /dev/stdin base/bin/cargo
image() { tar -C base -c . "${@:2}" | docker import --change 'ENV PATH=/usr/local/bin:/bin:/' --change 'CMD ["sleep", "86400"]' - $1; }
eventually 'docker info'
image alpine:3
image rust:1.95-alpine -C /opt dd-node
"#;

/// Uses the primary port of every node, stops the primary, and continues through the shared alias.
const FAILOVER: &str = r#"export REDISCLI_AUTH=$(cat secrets/redis-password)
for n in 1 2 3; do eventually "redis-cli -e -p 639$n -n 1 incr ids"; done
last=$(redis-cli -e -p 6391 -n 1 incr ids)
primary=$(redis-cli -p 6391 info replication | grep -oP '^primary_node:\K[\w-]+')
docker compose stop $primary
address=$(docker run --rm --network dd-redis_default alpine:3 nslookup -type=a dd-redis-primary. |
    grep -oP -m1 '^Address: \K[\d.]+$')
eventually "redis-cli -h $address -p 6380 -n 1 get ids | grep -x $last"
docker compose up --detach --wait"#;

pub(super) fn test_compose(sandbox: &Sandbox) -> Result<()> {
    sandbox.step("start Docker", START)?;
    let build = documented("deploying.md", "docker build")?;
    let install = documented("deploying.md", "docker compose up")?;
    let script = format!(
        "cd src\n{build}\n{install}
        export REDISCLI_AUTH=$(cat secrets/redis-password)
        docker compose down
        for n in 2 3 1; do docker compose up --detach dd-redis-$n; done
        docker compose up --detach --wait
        [ $(redis-cli -p 6380 incr visits) = 2 ]
        eventually 'docker compose exec dd-redis-2 dd-node status --check'"
    );
    sandbox.step("install, and restart everything", &script)?;
    let enable = documented("deploying.md", "primary.yaml")?;
    let script = format!("cd src/dd-extension/packaging/compose\n{enable}\n{FAILOVER}");
    sandbox.step("the primary port fails over", &script)?;
    let exporter = documented("metrics.md", "redis_exporter --")?;
    let script = format!(
        "cd src/dd-extension/packaging/compose/secrets
        redis_exporter() {{ start prometheus-redis-exporter \"$@\"; }}
        {exporter}
        eventually 'curl -s localhost:9121/metrics | grep -x \"redis_up 1\"'
        curl -s localhost:9121/metrics | grep -Fx 'redis_db_keys{{db=\"db0\"}} 1'"
    );
    sandbox.step("redis_exporter", &script)
}

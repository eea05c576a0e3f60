//! The Dockerfile and the Compose files.

use anyhow::Result;

use super::queue::Queue;
use super::sandbox::Sandbox;
use crate::manual::documented;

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
image rust:1.100-alpine -C /opt dd-node
"#;

/// `resolve NAME` prints the addresses that a name has for other services.
const HELPERS: &str = r#"cd src/dd-extension/packaging/compose
resolve() { docker run --rm --network dd-redis_default alpine:3 nslookup -type=a $1. | grep -oP '^Address: \K[\d.]+$'; }"#;

/// Switches to `primary.yaml`, uses the primary port of every node, stops the primary, and
/// continues through the shared alias.
const SECOND_PORT: &str = r#"rm .env; export COMPOSE_FILE=compose.yaml:primary.yaml
docker compose up --detach --wait
for n in 1 2 3; do eventually "redis-cli -e -p 639$n -n 1 incr ids"; done
last=$(redis-cli -e -p 6391 -n 1 incr ids)
primary=$(redis-cli -p 6391 info replication | grep -oP '^primary_node:\K[\w-]+')
docker compose stop $primary
address=$(resolve dd-redis-primary | head -1)
eventually "redis-cli -h $address -p 6380 -n 1 get ids | grep -x $last"
docker compose up --detach --wait"#;

/// Checks where the names of `primary-default.yaml` lead.
const ALIASES: &str = r#"addresses=$(resolve dd-redis); [ $(echo $addresses | wc -w) = 3 ]
for address in $addresses; do eventually "redis-cli -h $address info replication | grep primary_port:1"; done
for n in 1 2 3; do eventually "redis-cli -h $(resolve dd-redis-cache-$n) -p 6378 get visits | grep -x 2"; done"#;

pub(super) fn test_compose(sandbox: &Sandbox) -> Result<()> {
    sandbox.step("start Docker", START)?;
    let build = documented("deploying.md", "docker build")?;
    let install = documented("deploying.md", "docker compose up")?;
    let script = format!(
        "cd src\n{build}\n{install}
        cp secrets/redis-password ~; export REDISCLI_AUTH=$(cat ~/redis-password)
        docker compose down
        for n in 2 3 1; do docker compose up --detach dd-redis-$n; done
        docker compose up --detach --wait
        eventually 'redis-cli -p 6380 ping | grep PONG'
        [ $(redis-cli -p 6380 incr visits) = 2 ]
        eventually 'docker compose exec dd-redis-2 dd-node status --check'"
    );
    sandbox.step("install, and restart everything", &script)?;
    let script = format!("{HELPERS}\n{SECOND_PORT}");
    sandbox.step("primary.yaml fails over", &script)?;
    let enable = documented("primary.md", "unset COMPOSE_FILE")?;
    let script = format!("{HELPERS}\n{enable}\n{ALIASES}");
    sandbox.step("move port 6379 to the primary", &script)?;
    let queue = Queue::start(sandbox, HELPERS, "127.0.0.1:{6379,6380,6381}")?;
    queue.failover(
        "a rolling restart",
        "for n in 1 2 3; do docker compose restart dd-redis-$n; docker compose up --detach --wait; done",
    )?;
    queue.failover(
        "kill all nodes",
        "kill -KILL $(docker inspect --format '{{.State.Pid}}' $(docker compose ps --quiet))",
    )?;
    queue.stop()?;
    // Compose does not publish the ordinary port on the host.
    let exporter = documented("metrics.md", "redis_exporter --")?
        .replace("localhost", "$(resolve dd-redis-cache-1)");
    let script = format!(
        "{HELPERS}
        cd secrets
        redis_exporter() {{ start prometheus-redis-exporter \"$@\"; }}
        {exporter}
        eventually 'curl -s localhost:9121/metrics | grep -x \"redis_up 1\"'
        curl -s localhost:9121/metrics | grep -Fx 'redis_db_keys{{db=\"db0\"}} 1'"
    );
    sandbox.step("redis_exporter", &script)
}

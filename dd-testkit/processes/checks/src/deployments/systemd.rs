//! The Debian package, on three containers that boot systemd, behind HAProxy.

use std::path::Path;

use anyhow::Result;
use dd_processes::cargo::Profile;

use super::queue::Queue;
use super::sandbox::Sandbox;
use crate::manual::documented;

/// Boots `n1` to `n3`, which see `/steps` as `/mnt`.
const BOOT: &str = r#"
ip link add lan0 up type bridge; ip address add 10.88.0.1/24 dev lan0
for n in 1 2 3; do echo "10.88.0.1$n n$n"; done >> /etc/hosts
for n in 1 2 3; do
    ip netns add n$n
    ip link add to-n$n master lan0 up type veth peer eth0 netns n$n
    ip -n n$n address add 10.88.0.1$n/24 dev eth0; ip -n n$n link set eth0 up; ip -n n$n link set lo up
    mkdir -p n$n/root/{var/lib,var/log,var/cache/apt/archives/partial,root,tmp,usr} n$n/{upper,work}
    cp -a /etc /bin /sbin /lib /lib64 n$n/root/; cp -a /var/lib/dpkg n$n/root/var/lib/
    rm -f n$n/root/etc/systemd/system/*.wants/*
    openssl rand -hex 16 > n$n/root/etc/machine-id
    echo n$n > n$n/root/etc/hostname
    sed -i "s/.* n$n\$/127.0.1.1 n$n/" n$n/root/etc/hosts
    setsid unshare --mount bash -ec 'echo $$ > $0/pid
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        mkdir /sys/fs/cgroup/$0; echo $$ > /sys/fs/cgroup/$0/cgroup.procs
        mount -t overlay -o lowerdir=/usr,upperdir=$0/upper,workdir=$0/work overlay $0/root/usr
        SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn --boot --directory $0/root --machine $0 \
            --register no --keep-unit --console passive --network-namespace-path /run/netns/$0 \
            --bind-ro /steps:/mnt --resolv-conf off --link-journal no --rlimit NOFILE=$(ulimit -Hn) \
            --rlimit MEMLOCK=65536' n$n > n$n/log 2>&1 < /dev/null &
done
for n in 1 2 3; do eventually "on $n 'systemctl is-system-running' | grep -E 'running|degraded'"; done
(umask 077; openssl rand -hex 32 > cluster-secret; openssl rand -hex 32 > redis-password)"#;

/// Defines `on N COMMANDS`, which runs the commands as root on a machine.
const ON: &str = r#"on() { nsenter --target "$(pgrep -P "$(cat n$1/pid)" -x systemd)" --mount --pid --net --uts --ipc bash -ec "cd /root; $2"; }"#;

/// Starts HAProxy, and checks which nodes it accepts while port 6379 is an ordinary port, after the
/// move to the primary, and without a majority.
const HAPROXY: &str = r#"options=/etc/dd-node/dd-node.toml
restart() { for n in 1 2 3; do on $n "$1; systemctl restart dd-node"; done; }
accepts() { eventually "[ \"\$(curl -s 'localhost:8404/;csv' | grep -c '^redis,n.,.*,$1,')\" = $2 ]"; }
printf 'listen stats\n bind 127.0.0.1:8404\n mode http\n stats uri /\n' > stats.cfg
start haproxy -f haproxy.cfg -f stats.cfg
accepts L7OK 3
restart "cp $options recipe.toml; sed -i '/^acknowledge/d; /^redis-primary/d; s/localhost:6378/[::]:6379/' $options"
for n in 1 2 3; do eventually "redis-cli -h n$n info replication | grep role:master"; done
accepts DOWN 3; sleep 3; accepts DOWN 3
restart "cp recipe.toml $options"
accepts UP 3; eventually 'redis-cli get greeting | grep hello'
for n in 2 3; do on $n 'systemctl stop dd-node'; done
accepts DOWN 3; curl -f n1:7480/readyz
for n in 2 3; do on $n 'systemctl start dd-node'; done
accepts UP 3"#;

/// Kills the nodes of all three machines with one command.
const KILL_ALL: &str = r#"nodes=$(for n in 1 2 3; do
    pgrep --ns "$(pgrep -P "$(cat n$n/pid)" -x systemd)" --nslist pid -x dd-node
done)
[ $(echo $nodes | wc -w) = 3 ]; kill -KILL $nodes"#;

pub(super) fn test(sandbox: &Sandbox, node: &Path) -> Result<()> {
    let packaged = Profile::Tests
        .cargo(&["xtask", "package", "--node"])
        .arg(node)
        .arg("--out")
        .arg(sandbox.steps_dir())
        .env("DPKG_DEB_COMPRESSOR_TYPE", "none")
        .status()?;
    anyhow::ensure!(packaged.success(), "packaging dd-node failed: {packaged}");
    for (file, page, text) in [
        ("install", "deploying.md", "sudo apt install ./"),
        ("dd-node.toml", "deploying.md", "node = \"n1\""),
        ("enable", "deploying.md", "systemctl enable"),
        ("greet", "deploying.md", "set greeting"),
        ("haproxy.cfg", "migrating.md", "httpchk"),
        ("directory", "backups.md", "install -d"),
        ("nightly", "backups.md", "#!/bin/sh"),
    ] {
        std::fs::write(
            sandbox.steps_dir().join(file),
            documented(page, text)? + "\n",
        )?;
    }
    let step = |name, script| sandbox.step(name, &format!("{ON}\n{script}"));
    step("boot three machines", BOOT)?;
    step(
        "install, and start one machine at a time",
        r#"for n in 1 2 3; do
            on $n 'sudoedit() { sed "s/^node = .*/node = \"$HOSTNAME\"/" /mnt/dd-node.toml > $1; }
                cp /mnt/{*.deb,cluster-secret,redis-password} .; . /mnt/install'
        done
        on 1 "$(head -1 enable); systemctl status dd-node | grep 'Waiting for other nodes'"
        on 2 "$(head -1 enable)"; on 3 "$(head -1 enable)"
        for n in 1 2 3; do eventually "curl -f n$n:7480/readyz"; done
        on 3 '. /mnt/enable; systemctl reload dd-node'
        . ./greet; eventually 'redis-cli -h n2 get greeting | grep hello'"#,
    )?;
    step(
        "a node serves when its restart returns",
        "for n in 1 2 3; do on $n 'systemctl restart dd-node; curl -f localhost:7480/readyz'; done",
    )?;
    step("HAProxy only accepts nodes that lead to a primary", HAPROXY)?;
    let queue = Queue::start(sandbox, ON, "127.0.0.1:6379")?;
    queue.failover(
        "a rolling restart",
        "for n in 1 2 3; do on $n 'systemctl restart dd-node'; done",
    )?;
    queue.failover("kill all nodes", KILL_ALL)?;
    queue.stop()?;
    step(
        "restore a key from the nightly backup",
        "on 1 '. /mnt/directory; sh /mnt/nightly'
        redis-cli -h n1 del greeting | grep 1
        on 1 'dd-node restore-keys greeting --from /backup/*.dd'
        redis-cli -h n1 get greeting | grep hello
        fails on 1 'dd-node restore-keys greting --from /backup/*.dd'",
    )?;
    step(
        "restore the cluster, which needs a start without --join-only",
        r#"options=/etc/dd-node/dd-node.toml
        restart() { for n in 1 2 3; do on $n "$1; systemctl restart dd-node"; done; }
        for n in 1 2 3; do on $n 'systemctl stop dd-node; find /var/lib/dd-node -mindepth 1 -delete'; done
        on 1 'dd-node restore /backup/*.dd /var/lib/dd-node --node n1'
        restart "echo 'join-only = true' >> $options"
        eventually "on 1 'dd-node status 2>&1 || true' | grep 'without --join-only'"
        restart "sed -i /^join-only/d $options"
        for n in 1 2 3; do eventually "redis-cli -h n$n get greeting | grep hello"; done
        restart "echo 'join-only = true' >> $options"
        eventually 'redis-cli -h n3 get greeting | grep hello'"#,
    )?;
    step(
        "an upgrade leaves a node with a removed option running",
        r#"options=/etc/dd-node/dd-node.toml
        process() { on 3 'systemctl show --value --property MainPID dd-node'; }
        old=$(process); on 3 "echo 'bootstrap-with-all = true' >> $options"
        fails on 3 'dpkg --install /mnt/*.deb'
        [ $(process) = $old ]; redis-cli -h n3 get greeting | grep hello
        on 3 "sed -i /^bootstrap-with-all/d $options; dpkg --configure dd-node"
        [ $(process) != $old ]; eventually 'redis-cli -h n3 get greeting | grep hello'"#,
    )?;
    step(
        "a misspelt option fails the restart",
        "on 3 'echo \"max_memry = 1\" >> /etc/dd-node/dd-node.toml'
        fails on 3 'systemctl restart dd-node'",
    )
}

//! Upgrades three processes of the `web_service` example, and rolls them back.
//!
//! After each restart, users log in on every node. Then each node extends, renews and ends sessions
//! that each other node has made, before this step and in it. All nodes must agree on the outcome.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::{NODES, TIMEOUT};
use dd_testkit::free_address;
use dd_testkit::process::{Process, signal};

/// Number of restarts in the upgrade and the rollback.
const STEPS: usize = 2 * NODES.len();

/// Runs the program `old`, then `new`, and then `old` again.
pub(super) fn up_and_down(old: &Path, new: &Path) -> Result<()> {
    let listen = NODES.iter().map(|_| free_address());
    let mut service = Service {
        listen: listen.collect::<Result<_, _>>()?,
        nodes: Vec::new(),
        valid: Vec::new(),
        ended: Vec::new(),
        logins: 0,
    };
    for at in 0..NODES.len() {
        let node = service.start(old, at, (at > 0).then_some(0))?;
        service.nodes.push(node);
    }
    // Each step uses up two of these sessions per node. One is left at the end.
    let mut originals = Vec::new();
    for number in 0..=2 * NODES.len() * STEPS {
        originals.push(service.log_in(number % NODES.len(), None)?);
    }
    for (verb, program) in [("upgrade", new), ("roll back", old)] {
        for (at, name) in NODES.iter().enumerate() {
            let mut step = || {
                service.restart(program, at)?;
                service.use_sessions(&mut originals)
            };
            step().with_context(|| format!("{verb} {name}"))?;
            let (valid, ended) = (service.valid.len(), service.ended.len());
            println!("{verb} {name}: all nodes accept {valid} sessions, and refuse {ended}");
        }
    }
    service.nodes.iter_mut().try_for_each(Node::stop)?;
    println!("The upgrade and the rollback passed.");
    Ok(())
}

struct Service {
    /// The address of each node's store.
    listen: Vec<SocketAddr>,
    nodes: Vec<Node>,
    valid: Vec<Session>,
    ended: Vec<Session>,
    logins: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Session {
    user: String,
    cookie: String,
}

struct Node {
    process: Process,
    http: String,
}

#[derive(Debug)]
struct Response {
    status: u16,
    cookie: Option<String>,
    body: String,
}

impl Service {
    /// Starts node `at`, and waits until it serves. Without a `seed`, it creates the cluster.
    fn start(&self, program: &Path, at: usize, seed: Option<usize>) -> Result<Node> {
        let mut command = Command::new(program);
        command.env("NODE", NODES[at]).env("HTTP", "127.0.0.1:0");
        command.env("LISTEN", self.listen[at].to_string());
        // Release 0.1.8 reads the first variable, and later ones the second.
        command.env_remove("SEED").env_remove("SEEDS");
        if let Some(seed) = seed {
            let all = Vec::from_iter(self.listen.iter().map(SocketAddr::to_string));
            command.env("SEED", &all[seed]).env("SEEDS", all.join(","));
        }
        let process = Process::start(command.stdout(Stdio::piped()), Some);
        let mut process = process.with_context(|| format!("starting {command:?}"))?;
        let line = process.line().context("the node did not become ready")?;
        let http = line
            .strip_prefix("http://")
            .and_then(|it| it.split('/').next());
        let http = http.with_context(|| format!("the node printed {line}"))?;
        let http = http.to_owned();
        Ok(Node { process, http })
    }

    fn restart(&mut self, program: &Path, at: usize) -> Result<()> {
        self.nodes[at].stop()?;
        self.nodes[at] = self.start(program, at, Some((at + 1) % NODES.len()))?;
        Ok(())
    }

    /// Makes each node change and end one of the `originals`, and sessions that are new.
    fn use_sessions(&mut self, originals: &mut Vec<Session>) -> Result<()> {
        self.check()?;
        for at in 0..NODES.len() {
            let mut original = || originals.pop().context("no session is left");
            self.log_in(at, Some(&original()?))?;
            self.log_out(at, &original()?)?;
            for creator in (0..NODES.len()).filter(|it| *it != at) {
                let session = self.log_in(creator, None)?;
                let changed = self.log_in(at, Some(&session))?;
                self.log_out(creator, &changed)?;
            }
        }
        self.check()
    }

    /// Logs a new user in on node `at`. That replaces the `previous` session, under a new ID.
    fn log_in(&mut self, at: usize, previous: Option<&Session>) -> Result<Session> {
        self.logins += 1;
        let user = format!("user-{}", self.logins);
        let response = self.nodes[at].request(&format!("POST /login/{user}"), previous)?;
        ensure!(response.status == 200, "a login failed: {response:?}");
        let cookie = response.cookie.context("a login has set no cookie")?;
        if let Some(previous) = previous {
            self.record_end(previous);
        }
        let session = Session { user, cookie };
        self.valid.push(session.clone());
        Ok(session)
    }

    fn log_out(&mut self, at: usize, session: &Session) -> Result<()> {
        let response = self.nodes[at].request("POST /logout", Some(session))?;
        ensure!(response.status == 200, "a logout failed: {response:?}");
        self.record_end(session);
        Ok(())
    }

    fn record_end(&mut self, session: &Session) {
        (self.ended).extend(self.valid.extract_if(.., |it| it == session));
    }

    /// Presents each cookie to each node, which also saves the valid sessions with a later expiry.
    fn check(&self) -> Result<()> {
        for (node, name) in self.nodes.iter().zip(NODES) {
            for session in &self.valid {
                let response = node.request("GET /me", Some(session))?;
                ensure!(
                    response.status == 200 && response.body == session.user,
                    "{name} does not accept the session of {}: {response:?}",
                    session.user
                );
            }
            for session in &self.ended {
                let response = node.request("GET /me", Some(session))?;
                ensure!(
                    response.status == 401,
                    "{name} does not refuse the ended session of {}: {response:?}",
                    session.user
                );
            }
        }
        Ok(())
    }
}

impl Node {
    /// Sends a request with the method and the path in `line`.
    fn request(&self, line: &str, session: Option<&Session>) -> Result<Response> {
        let cookie = session.map_or_else(String::new, |it| format!("Cookie: {}\r\n", it.cookie));
        let head = format!("{line} HTTP/1.1\r\nHost: shop\r\nConnection: close\r\n{cookie}\r\n");
        let mut stream = TcpStream::connect(&self.http).context("a ready node is unreachable")?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(head.as_bytes())?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply)?;
        Response::parse(&reply).with_context(|| format!("the reply to {line} is {reply:?}"))
    }

    fn stop(&mut self) -> Result<()> {
        signal(self.process.child.id(), "TERM")?;
        let status = self.process.end()?;
        ensure!(status.success(), "a node stopped with {status}");
        Ok(())
    }
}

impl Response {
    fn parse(reply: &str) -> Option<Self> {
        let (head, body) = reply.split_once("\r\n\r\n")?;
        let cookie =
            (head.lines()).find_map(|it| it.strip_prefix("set-cookie: ")?.split(';').next());
        Some(Self {
            status: head.split(' ').nth(1)?.parse().ok()?,
            cookie: cookie.map(str::to_owned),
            body: body.to_owned(),
        })
    }
}

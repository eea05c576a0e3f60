//! An HTTP load balancer that sends each request to another server than the last.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::spawn;

/// Runs on loopback until the process exits.
pub(crate) struct Balancer {
    pub(crate) address: SocketAddr,
    servers: Arc<Servers>,
}

struct Servers {
    addresses: [SocketAddr; 2],
    /// The number of `POST` requests that each has received.
    posts: [AtomicUsize; 2],
    requests: AtomicUsize,
}

impl Balancer {
    pub(crate) fn start(addresses: [SocketAddr; 2]) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let servers = Arc::new(Servers {
            addresses,
            posts: Default::default(),
            requests: AtomicUsize::new(0),
        });
        let shared = Arc::clone(&servers);
        spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let servers = Arc::clone(&shared);
                // An error closes the connection, which the client reports.
                spawn(move || servers.forward(&client));
            }
        });
        Ok(Self { address, servers })
    }

    /// Returns the number of `POST` requests that each server has received.
    pub(crate) fn posts(&self) -> [usize; 2] {
        let posts = self.servers.posts.each_ref();
        posts.map(|count| count.load(Ordering::Relaxed))
    }
}

impl Servers {
    /// Forwards one request of `client`, to the other server if the one whose turn it is refuses.
    fn forward(&self, mut client: &TcpStream) -> io::Result<()> {
        let request = read_request(client)?;
        let turn = self.requests.fetch_add(1, Ordering::Relaxed) % 2;
        let connect = |at: usize| TcpStream::connect(self.addresses[at]).map(|to| (at, to));
        let (at, mut server) = connect(turn).or_else(|_| connect(1 - turn))?;
        if request.starts_with(b"POST ") {
            self.posts[at].fetch_add(1, Ordering::Relaxed);
        }
        server.write_all(&request)?;
        io::copy(&mut server, &mut client).map(drop)
    }
}

/// Reads a request, and makes it ask the server to close the connection.
fn read_request(client: &TcpStream) -> io::Result<Vec<u8>> {
    let (mut reader, mut request, mut body_len) = (BufReader::new(client), Vec::new(), 0);
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let header = line.trim().to_ascii_lowercase();
        if header.is_empty() {
            break;
        }
        if let Some(len) = header.strip_prefix("content-length:") {
            body_len = len.trim().parse().map_err(io::Error::other)?;
        }
        if !header.starts_with("connection:") {
            request.extend(line.bytes());
        }
    }
    request.extend(b"Connection: close\r\n\r\n");
    reader.take(body_len).read_to_end(&mut request)?;
    Ok(request)
}

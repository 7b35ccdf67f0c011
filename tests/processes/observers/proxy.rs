//! A minimal proxy between two namespaces, which serves SOCKS5 and HTTP CONNECT on one port.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use support::net::Net;

/// A host name that only the proxy can resolve.
pub const NAME: &str = "voter.far";

/// The credentials that the proxy requires.
pub const LOGIN: &str = "user:pass";

/// The protocol and destination of each request that the proxy has received.
pub type RequestLog = Arc<Mutex<Vec<String>>>;

/// Starts a proxy that listens on `listen_address` in `client_net` and connects from `server_net`.
/// A destination is an IP address, or [`NAME`], which resolves to `host`.
pub fn start(
    client_net: &Net,
    listen_address: SocketAddr,
    server_net: &Arc<Net>,
    host: SocketAddr,
) -> RequestLog {
    let listener = client_net.within(|| TcpListener::bind(listen_address).expect("bind failed"));
    let requests = RequestLog::default();
    let (log, server_net) = (Arc::clone(&requests), Arc::clone(server_net));
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let (log, server_net) = (Arc::clone(&log), Arc::clone(&server_net));
            // Clients may disconnect at any time.
            thread::spawn(move || drop(serve(stream, &log, &server_net, host)));
        }
    });
    requests
}

fn serve(
    mut client: TcpStream,
    requests: &RequestLog,
    server_net: &Net,
    host: SocketAddr,
) -> io::Result<()> {
    let mut first_byte = [0];
    client.peek(&mut first_byte)?;
    let request = if first_byte[0] == 5 {
        socks_handshake(&mut client)?
    } else {
        read_connect_request(&client)?
    };
    requests.lock().expect("mutex poisoned").push(request.clone());
    let destination =
        request.rsplit_once(' ').map(|(_, destination)| destination).unwrap_or_default();
    let is_named_host = destination == format!("{NAME}:{}", host.port());
    let destination =
        if is_named_host { host } else { destination.parse().map_err(io::Error::other)? };
    let upstream = server_net.within(|| TcpStream::connect(destination))?;
    client.write_all(if first_byte[0] == 5 {
        b"\x05\0\0\x01\0\0\0\0\0\0"
    } else {
        b"HTTP/1.1 200 OK\r\n\r\n"
    })?;
    let (mut source, mut sink) = (client.try_clone()?, upstream.try_clone()?);
    thread::spawn(move || drop(io::copy(&mut source, &mut sink)));
    let (mut source, mut sink) = (upstream, client);
    io::copy(&mut source, &mut sink).map(drop)
}

/// Performs the SOCKS5 handshake (RFC 1928) with password authentication (RFC 1929).
fn socks_handshake(client: &mut TcpStream) -> io::Result<String> {
    let mut read_bytes = |length: usize| {
        let mut bytes = vec![0; length];
        client.read_exact(&mut bytes).map(|()| bytes)
    };
    let method_count = read_bytes(2)?[1];
    read_bytes(method_count.into())?;
    client.write_all(&[5, 2])?;
    let mut read_bytes = |length: usize| {
        let mut bytes = vec![0; length];
        client.read_exact(&mut bytes).map(|()| bytes)
    };
    let user = read_bytes(2)?[1];
    let user = read_bytes(user.into())?;
    let password = read_bytes(1)?[0];
    let password = read_bytes(password.into())?;
    let login =
        [user, password].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).join(":");
    let auth_status = u8::from(login != LOGIN);
    client.write_all(&[1, auth_status])?;
    let mut read_bytes = |length: usize| {
        let mut bytes = vec![0; length];
        client.read_exact(&mut bytes).map(|()| bytes)
    };
    let head = read_bytes(5)?;
    assert_eq!(head[1], 1, "CONNECT");
    let host = if head[3] == 1 {
        let rest = read_bytes(3)?;
        Ipv4Addr::new(head[4], rest[0], rest[1], rest[2]).to_string()
    } else {
        String::from_utf8_lossy(&read_bytes(head[4].into())?).into_owned()
    };
    let port = read_bytes(2)?;
    let port = u16::from_be_bytes([port[0], port[1]]);
    Ok(format!("socks {host}:{port}"))
}

/// Reads an HTTP CONNECT request and returns its log entry, which starts with "without" if the
/// credentials are missing.
fn read_connect_request(client: &TcpStream) -> io::Result<String> {
    let mut lines = BufReader::new(client).lines();
    let request_line = lines.next().unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))?;
    let mut log_prefix = String::from("without ");
    for line in lines {
        let line = line?;
        // `user:pass`, encoded as in RFC 7617.
        if line.to_lowercase().starts_with("proxy-authorization: basic ")
            && line.ends_with("dXNlcjpwYXNz")
        {
            log_prefix = String::new();
        }
        if line.is_empty() {
            break;
        }
    }
    let destination = request_line.split(' ').nth(1).unwrap_or_default();
    Ok(format!("{log_prefix}connect {destination}"))
}

//! Parses network addresses, whose port may be left out.

use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};

use ringwood_net::client::check_address;

pub const NODE_PORT: u16 = 7401;
pub const KAFKA_PORT: u16 = 9092;
pub const HTTP_PORT: u16 = 9401;

/// Returns HOST:PORT, with `port` if the text has none. Does not resolve the host.
pub fn with_port(text: &str, port: u16) -> Result<String, String> {
    let text = text.trim();
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("'{text}' is not HOST:PORT: remove '{scheme}://'"));
    }
    if text.contains(char::is_whitespace) {
        return Err(format!("'{text}' is not HOST:PORT: it contains a space"));
    }
    let address = match text.rsplit_once(':') {
        Some((host, last)) if is_ipv6(text) && is_ipv6(host) && is_port(last) => {
            return Err(format!("'{text}' is ambiguous: write [{host}]:{last} or [{text}]"));
        }
        _ if is_ipv6(text) => format!("[{text}]:{port}"),
        _ if text.ends_with(']') => format!("{text}:{port}"),
        // The resolver would take a number for an IPv4 address.
        None if is_port(text) => {
            return Err(format!("'{text}' lacks a host, as in 127.0.0.1:{text}"));
        }
        None if !text.is_empty() && text.chars().all(is_name) => format!("{text}:{port}"),
        _ => text.to_owned(),
    };
    check_address(&address)?;
    Ok(address)
}

pub fn parse_kafka(text: &str) -> Result<String, String> {
    with_port(text, KAFKA_PORT)
}

/// Resolves a listen address. Prefers IPv4: `localhost` has `::1` even where IPv6 is disabled.
pub fn socket(text: &str, port: u16) -> Result<SocketAddr, String> {
    let address = match text.trim() {
        // Port 0, any free port, is valid here only.
        text if text.ends_with(":0") && text.parse::<Ipv6Addr>().is_err() => text.to_owned(),
        text => with_port(text, port)?,
    };
    address
        .to_socket_addrs()
        .map_err(|error| format!("cannot resolve it: {error}"))?
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| "the name has no address".into())
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    #[test]
    fn a_given_port_is_kept_and_a_missing_one_added() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2_000 {
            let groups = [(); 8].map(|()| random.u16(..) * u16::from(random.bool()));
            let (v4, v6) = (Ipv4Addr::from(random.u32(..)), Ipv6Addr::from(groups));
            let (port, default) = (random.u16(1..), random.u16(1..));
            for host in [v4.to_string(), format!("[{v6}]"), format!("n-{port}.a")] {
                let full = format!("{host}:{port}");
                assert_eq!(with_port(&host, port).as_ref(), Ok(&full));
                assert_eq!(with_port(&full, default), Ok(full));
            }
            for ip in [IpAddr::from(v4), v6.into()] {
                match socket(&ip.to_string(), port) {
                    Ok(address) => assert_eq!(address, SocketAddr::new(ip, port)),
                    Err(cause) => assert!(ip.is_ipv6() && cause.contains("ambiguous"), "{cause}"),
                }
            }
        }
        assert_eq!(with_port("::1", 5).as_deref(), Ok("[::1]:5"));
        assert_eq!(socket("127.0.0.1:0", 5).map(|it| it.port()), Ok(0));
    }

    #[test]
    fn malformed_addresses_are_refused() {
        for text in
            "|:|h:|:1|7401|h:0|h:65536|h:x|::1:7401|a b:1|[]:1|[]|a=h|h/x|http://h".split('|')
        {
            assert!(with_port(text, 1).is_err(), "{text:?} was accepted");
        }
    }
}

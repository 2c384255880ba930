//! The flags that give a node further Kafka listeners, and each listener its security.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use ringwood_core::lease::TEXT_SIZE_MAX;
use ringwood_kafka::port::{DEFAULT, Method, Port};
use ringwood_ops::cli::address;
use ringwood_ops::cli::exit::{Exit, Failure};

use super::certificate::Served;

/// With the default one. Each has a lease and a metric.
const LISTENER_COUNT_MAX: usize = 8;
const NAME_SIZE_MAX: usize = 32;

#[derive(Debug, clap::Args)]
#[group(id = "listener_flags")]
#[command(next_help_heading = "Kafka listeners")]
pub(super) struct Flags {
    /// Further listeners, such as outside=0.0.0.0:9094; use the same names on every node. That of --kafka is named 'default'
    #[arg(long, requires = "kafka", value_name = "NAME=HOST:PORT,..", value_delimiter = ',')]
    #[arg(value_parser = |it: &str| named(it, |it| address::socket(it, address::KAFKA_PORT)))]
    kafka_listener: Vec<(String, SocketAddr)>,
    /// Address that a listener's clients are told to use [default: its own]
    #[arg(long, requires = "kafka", value_name = "NAME=HOST:PORT,..", value_delimiter = ',')]
    #[arg(value_parser = |it: &str| named(it, address::parse_kafka))]
    kafka_listener_advertise: Vec<(String, String)>,
    /// How a listener admits clients: any of certificate, scram, plain, oauth and plaintext, joined by '+' [default: all that the node allows]
    #[arg(long, requires = "kafka", value_name = "NAME=LOGINS,..", value_delimiter = ',')]
    #[arg(value_parser = |it: &str| named(it, parse_methods))]
    kafka_listener_logins: Vec<(String, Vec<Method>)>,
    /// Certificate that a listener shows, from any CA; its key is the .key file beside it, or else in the same file [default: the node's]
    #[arg(long, requires = "kafka", value_name = "NAME=FILE,..", value_delimiter = ',')]
    #[arg(value_parser = |it: &str| named(it, |it| Ok(PathBuf::from(it))))]
    kafka_listener_cert: Vec<(String, PathBuf)>,
    /// Private key of that certificate, if it is in another file
    #[arg(long, requires = "kafka", value_name = "NAME=FILE,..", value_delimiter = ',')]
    #[arg(value_parser = |it: &str| named(it, |it| Ok(PathBuf::from(it))))]
    kafka_listener_key: Vec<(String, PathBuf)>,
}

fn named<T>(text: &str, parse: fn(&str) -> Result<T, String>) -> Result<(String, T), String> {
    let (name, value) = text
        .split_once('=')
        .filter(|it| !it.1.is_empty())
        .ok_or("expected a listener's name, '=' and a value")?;
    let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"-_".contains(&it);
    if !(1..=NAME_SIZE_MAX).contains(&name.len()) || !name.bytes().all(is_plain) {
        return Err(format!(
            "a listener's name has 1 to {NAME_SIZE_MAX} letters, digits, '-' and '_'"
        ));
    }
    Ok((name.to_ascii_lowercase(), parse(value)?))
}

fn parse_methods(text: &str) -> Result<Vec<Method>, String> {
    let find = |word: &str| {
        let mut all = Method::ALL.into_iter();
        all.find(|it| it.name().eq_ignore_ascii_case(word.trim()))
    };
    let methods: Option<_> = text.split('+').map(find).collect();
    let names = Method::ALL.map(Method::name).join(", ");
    methods.ok_or(format!("expected any of {names}, joined by '+'"))
}

fn usage(cause: String, fix: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Usage, cause).fix(fix)
}

/// The listener that an entry of a flag names, whose `field` must still be unset.
fn slot<'a, T>(
    ports: &'a mut [Port],
    (flag, name): (&str, &str),
    field: fn(&mut Port) -> &mut Option<T>,
) -> Result<&'a mut Option<T>, Failure> {
    let names = Vec::from_iter(ports.iter().map(|it| &*it.name)).join(", ");
    match ports.iter_mut().find(|it| it.name == name).map(field) {
        Some(slot @ None) => Ok(slot),
        Some(_) => Err(usage(
            format!("--kafka-listener-{flag} gives '{name}' a second value"),
            "remove one of them",
        )),
        None => Err(usage(
            format!("--kafka-listener-{flag} names the unknown listener '{name}'"),
            format!("use one of {names}, or add it with --kafka-listener"),
        )),
    }
}

impl Flags {
    /// The certificates and keys that the flags name.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let entries = self.kafka_listener_cert.iter().chain(&self.kafka_listener_key);
        entries.map(|(_, path)| path.clone()).collect()
    }

    /// All listeners, with the default one first. They do not have their certificates yet.
    pub(super) fn ports(
        &self,
        default: Port,
        has_tls: bool,
        has_oauth: bool,
    ) -> Result<Vec<Port>, Failure> {
        let mut ports = vec![default];
        for (name, address) in &self.kafka_listener {
            if ports.iter().any(|it| it.name == *name) {
                let fix = format!("give each its own name; '{DEFAULT}' is that of --kafka");
                return Err(usage(format!("two listeners are named '{name}'"), fix));
            }
            ports.push(Port::new(name, *address));
        }
        if ports.len() > LISTENER_COUNT_MAX {
            let cause = format!("a node has at most {LISTENER_COUNT_MAX} Kafka listeners");
            return Err(usage(cause, "remove some from --kafka-listener"));
        }
        for (name, address) in &self.kafka_listener_advertise {
            *slot(&mut ports, ("advertise", name), |it| &mut it.advertised)? =
                Some(address.clone());
        }
        for (name, methods) in &self.kafka_listener_logins {
            *slot(&mut ports, ("logins", name), |it| &mut it.methods)? = Some(methods.clone());
        }
        for port in &ports {
            let has_certificate = self.kafka_listener_cert.iter().any(|it| it.0 == port.name);
            check(port, has_certificate, has_tls, has_oauth)?;
        }
        Ok(ports)
    }

    pub(super) fn add_certificates(&self, ports: &mut [Port]) -> Result<Vec<Arc<Served>>, Failure> {
        let (mut all, mut keys) = (Vec::new(), self.kafka_listener_key.clone());
        for (name, path) in &self.kafka_listener_cert {
            slot(ports, ("cert", name), |it| &mut it.certificate)?;
            let port = ports.iter_mut().find(|it| it.name == *name).expect("it has a slot");
            let key = keys.extract_if(.., |it| it.0 == *name).next().map(|it| it.1);
            let served = Arc::new(Served::load(port, path, key.as_deref())?);
            port.certificate = Some(served.clone());
            all.push(served);
        }
        if let Some((name, _)) = keys.first() {
            let cause = format!("--kafka-listener-key gives '{name}' a key without a certificate");
            return Err(usage(cause, "remove it, or add --kafka-listener-cert"));
        }
        Ok(all)
    }
}

fn check(
    port: &Port,
    has_certificate: bool,
    has_tls: bool,
    has_oauth: bool,
) -> Result<(), Failure> {
    let (name, advertised) = (&port.name, port.advertised());
    let methods = port.methods.as_deref().unwrap_or_default();
    let is_wildcard = advertised.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified());
    let cause = format!("Kafka clients cannot connect to {advertised}");
    let fix = match &**name {
        DEFAULT => "add --kafka-advertise with this machine's HOST:PORT".into(),
        _ => format!("add --kafka-listener-advertise {name}=HOST:PORT, as its clients reach it"),
    };
    if is_wildcard && port.advertised.is_none() {
        Err(usage(cause, fix))
    } else if is_wildcard || advertised.len() > TEXT_SIZE_MAX {
        Err(Failure::new(Exit::Refused, cause).fix("advertise a HOST:PORT that they reach"))
    } else if !has_tls && (has_certificate || port.has_tls() && port.methods.is_some()) {
        let cause = format!("the listener '{name}' needs TLS, and the node has none");
        Err(usage(cause, "add --tls-cert; see 'ringwood cert --help'"))
    } else if has_certificate && !port.has_tls() {
        let cause = format!("the listener '{name}' has a certificate, but only accepts plaintext");
        Err(usage(cause, "change --kafka-listener-logins"))
    } else if methods.contains(&Method::Oauth) && !has_oauth {
        let cause = format!("the listener '{name}' accepts oauth, but no provider is set");
        Err(usage(cause, "add --kafka-oauth-issuer"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_are_read_in_any_order_and_case_and_nothing_else_is() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let mut methods = Method::ALL.to_vec();
            random.shuffle(&mut methods);
            methods.truncate(random.usize(1..=5));
            let words = Vec::from_iter(methods.iter().map(|it| it.name().to_uppercase()));
            let mut text = format!("Out-1={}", words.join(["+", " + "][random.usize(..2)]));
            assert_eq!(named(&text, parse_methods), Ok(("out-1".into(), methods)));
            text.insert(random.usize(..=text.len()), random.choice(['/', 'é', '=']).unwrap());
            assert!(named(&text, parse_methods).is_err(), "{text}");
        }
    }
}

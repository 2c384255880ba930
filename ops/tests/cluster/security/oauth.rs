//! SASL/OAUTHBEARER against a mock OIDC provider, whose tokens `openssl` signs.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use kafka_protocol::messages::{AlterClientQuotasRequest, FetchRequest, SaslAuthenticateResponse};
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, fetch, produce, record};
use ringwood_testing::{Fleet, Served, command, eventually, feed, skip, succeed, unused_address};
use rustix::process::Signal;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use super::acls::quota;
use super::logins::{begin_login, end_login, is_served, shake_hands};
use super::{await_log, issue_node, log_of, secure_fleet, serve};
use crate::clocks::{build_clock, serve_with_own_clock, start_with_own_clock};
use crate::kafka::clients::{built, source};
use crate::kafka::python::has_clients;

/// Of the tokens that real clients get, in seconds.
const LIFETIME: u64 = 10;

/// It serves HTTPS with a self-signed certificate, and HTTP on the same port.
struct Provider {
    address: String,
    dir: PathBuf,
    /// The name of its only key; `None` during an outage.
    key: Mutex<Option<&'static str>>,
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap().as_secs()
}

impl Provider {
    fn start(dir: PathBuf) -> Arc<Self> {
        let (address, key) = (unused_address(), Mutex::new(Some("old")));
        let it = Arc::new(Self { address, dir, key });
        for key in ["old", "new"] {
            succeed(&mut it.openssl(&format!("genrsa -out {key}.pem 2048")), "");
        }
        let request = "req -x509 -key old.pem -subj /CN=provider -out provider.crt";
        succeed(&mut it.openssl(request), "");
        let chain = vec![CertificateDer::from_pem_file(it.dir.join("provider.crt")).unwrap()];
        let key = PrivateKeyDer::from_pem_file(it.dir.join("old.pem")).unwrap();
        #[allow(deprecated, reason = "the nodes use this provider too")]
        let provider = rustls::crypto::ring::default_provider();
        let config = ServerConfig::builder_with_provider(Arc::new(provider));
        let config = config.with_safe_default_protocol_versions().unwrap();
        let config = config.with_no_client_auth().with_single_cert(chain, key);
        let (config, server) = (Arc::new(config.unwrap()), Arc::clone(&it));
        let serve = move |stream: TcpStream| {
            let mut first = [0];
            stream.peek(&mut first)?;
            let tls = ServerConnection::new(Arc::clone(&config)).unwrap();
            match first {
                [0x16] => server.answer(StreamOwned::new(tls, stream)),
                _ => server.answer(stream),
            }
        };
        let socket = TcpListener::bind(&it.address).unwrap();
        std::thread::spawn(move || socket.incoming().for_each(|it| drop(it.and_then(&serve))));
        it
    }

    fn openssl(&self, args: &str) -> Command {
        let mut openssl = command("openssl", args);
        openssl.current_dir(&self.dir);
        openssl
    }

    fn issuer(&self) -> String {
        format!("https://{}/realm", self.address)
    }

    fn keys(&self, key: &str) -> Value {
        let printed = succeed(&mut self.openssl(&format!("rsa -in {key}.pem -noout -modulus")), "");
        let digits = printed.trim().strip_prefix("Modulus=").unwrap();
        let byte = |at: usize| u8::from_str_radix(&digits[2 * at..][..2], 16).unwrap();
        let modulus = BASE64.encode(Vec::from_iter((0..256).map(byte)));
        json!({"keys": [{"kty": "RSA", "use": "sig", "kid": key, "n": modulus, "e": "AQAB"}]})
    }

    /// A token of `app`, with some claims replaced.
    fn token(&self, key: &str, changes: &Value) -> String {
        let mut claims = json!({"iss": self.issuer(), "aud": "kafka", "sub": "app", "iat": now(), "exp": now() + 600});
        let changes = changes.as_object().unwrap().clone();
        claims.as_object_mut().unwrap().extend(changes);
        let parts = [json!({"alg": "RS256", "kid": key}), claims];
        let signed = parts.map(|it| BASE64.encode(it.to_string())).join(".");
        let mut sign = self.openssl(&format!("dgst -sha256 -sign {key}.pem"));
        let signature = BASE64.encode(feed(&mut sign, signed.as_bytes()).stdout);
        format!("{signed}.{signature}")
    }

    fn answer(&self, stream: impl Read + Write) -> io::Result<()> {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head)? > 2 {}
        let head = head.to_lowercase();
        let size = head.lines().find_map(|it| it.strip_prefix("content-length: "));
        stream.read_exact(&mut vec![0; size.map_or(0, |it| it.parse().unwrap())])?;
        let key = *self.key.lock().unwrap();
        let body = key.and_then(|key| match head.split(' ').nth(1)? {
            "/realm/.well-known/openid-configuration" => {
                Some(json!({"issuer": self.issuer(), "jwks_uri": self.issuer() + "/keys"}))
            }
            "/realm/keys" => Some(self.keys(key)),
            "/realm/token" => {
                let token = self.token(key, &json!({"exp": now() + LIFETIME}));
                Some(json!({"access_token": token, "token_type": "Bearer", "expires_in": LIFETIME}))
            }
            _ => None,
        });
        let (status, body) = body.map_or((503, String::new()), |it| (200, it.to_string()));
        let head = format!(
            "HTTP/1.1 {status} \r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: {}",
            body.len()
        );
        stream.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes())
    }
}

struct Setup {
    fleet: Fleet,
    provider: Arc<Provider>,
    broker: String,
    http: String,
}

fn has_openssl() -> bool {
    command("openssl", "version").output().inspect_err(|_| skip("needs openssl")).is_ok()
}

impl Setup {
    fn start() -> Option<Self> {
        if !has_openssl() {
            return None;
        }
        let mut fleet = Fleet::init(1, "--logs app-0 --shards 2");
        fleet.run("cert init");
        issue_node(&fleet, "n1");
        let provider = Provider::start(fleet.dir("certs"));
        let (broker, http, issuer) = (unused_address(), unused_address(), provider.issuer());
        let flags = format!(
            "--tls-cert certs/n1.crt --tls-mode allow --http {http} --kafka {broker} --kafka-oauth-issuer {issuer} \
             --kafka-oauth-audience kafka --kafka-oauth-ca certs/provider.crt"
        );
        let report = fleet.run(&format!("serve n1 --check {flags}"));
        assert!(report.contains("keys of the provider: 1"), "{report}");
        serve(&mut fleet, "n1", &flags);
        fleet.await_health();
        fleet.run("user grant oauth:app append --topics app");
        let it = Self { fleet, provider, broker, http };
        eventually("the keys are read", || it.metric("kafka_oauth_keys_time_seconds") > 0.0);
        Some(it)
    }

    fn metric(&self, name: &str) -> f64 {
        scrape(&self.http)[name]
    }

    fn connect(&self) -> Raw {
        Raw::connect_as(&self.broker, &self.fleet.dir("certs"), "admin")
    }

    fn log_in(
        &self,
        raw: &mut Raw,
        key: &str,
        changes: &Value,
    ) -> Option<SaslAuthenticateResponse> {
        let message = format!("n,,\x01auth=Bearer {}\x01\x01", self.provider.token(key, changes));
        begin_login(raw, "OAUTHBEARER", message);
        end_login(raw)
    }

    /// Sends lines through a producer until its first token has expired, and it has logged in again.
    fn outlive_token(&self, name: &str, mut producer: Command) {
        let renewals = || self.metric("kafka_oauth_sessions_total{result=\"renewed\"}");
        let before = renewals();
        let producer = producer.current_dir(self.fleet.dir("certs")).stdin(Stdio::piped());
        let mut producer = Served(producer.spawn().unwrap());
        let (mut stdin, mut sent) = (producer.0.stdin.take().unwrap(), String::new());
        let mut send = || {
            let line = format!("{name} {}\n", sent.len());
            stdin.write_all(line.as_bytes()).unwrap();
            sent += &line;
            std::thread::sleep(Duration::from_millis(200));
        };
        eventually(&format!("{name} has logged in"), || {
            send();
            self.fleet.run("read app-0").contains(name)
        });
        let expired_at = now() + LIFETIME;
        eventually(&format!("{name} has logged in again"), || {
            send();
            now() > expired_at && renewals() > before
        });
        drop(stdin);
        assert_eq!(producer.await_exit(), Some(0), "{name}");
        assert!(self.fleet.run("read app-0").ends_with(&sent), "{name}");
    }
}

#[test]
fn a_node_whose_clock_is_behind_checks_tokens_by_the_time_of_its_peers() {
    if !has_openssl() {
        return;
    }
    let (mut fleet, broker) = (secure_fleet(3, "--logs app-0", ""), unused_address());
    let provider = Provider::start(fleet.dir("certs"));
    fs::write(fleet.dir("keys"), provider.keys("old").to_string()).unwrap();
    let flags = format!(
        "--tls-cert certs/n3.crt --kafka {broker} --kafka-oauth-issuer {} --kafka-oauth-audience kafka \
         --kafka-oauth-keys-file keys",
        provider.issuer()
    );
    fleet.kill("n3");
    serve_with_own_clock(&mut fleet, "n3", &flags);
    fleet.run("user grant oauth:app append --topics app");
    fs::write(fleet.dir("days-behind"), [0]).unwrap();
    eventually("status names the cause", || {
        let status = feed(&mut fleet.command("status"), b"");
        String::from_utf8_lossy(&status.stdout).contains("24 hours behind")
    });
    let setup = Setup { fleet, provider, broker, http: String::new() };
    let log_in = |changes| setup.log_in(&mut setup.connect(), "old", &changes).unwrap();
    let refusal = log_in(json!({"exp": now() - 3_600})).error_message.unwrap_or_default();
    assert!(refusal.contains("expired"), "{refusal}");
    let reply = log_in(json!({"nbf": now()}));
    assert!((1..=610_000).contains(&reply.session_lifetime_ms), "{reply:?}");
}

#[test]
fn a_node_that_starts_behind_its_only_peer_refuses_a_token_that_has_expired_by_the_later_clock() {
    if !has_openssl() {
        return;
    }
    let (mut fleet, broker) = (Fleet::init(2, "--logs app-0"), unused_address());
    // The certificates are valid by both clocks.
    fs::write(fleet.dir("days-behind"), [0]).unwrap();
    let clock = build_clock(&fleet);
    let issue = |name| format!("cert issue --node {name} --host {}", fleet.addresses[name]);
    for args in ["cert init".into(), issue("n1"), issue("n2")] {
        succeed(fleet.command(&args).env("LD_PRELOAD", &clock), "");
    }
    let provider = Provider::start(fleet.dir("certs"));
    fs::write(fleet.dir("keys"), provider.keys("old").to_string()).unwrap();
    let flags = format!(
        "--tls-cert certs/n2.crt --kafka {broker} --kafka-oauth-issuer {} --kafka-oauth-audience kafka \
         --kafka-oauth-keys-file keys",
        provider.issuer()
    );
    fleet.tls = Some("admin".into());
    serve(&mut fleet, "n1", "--tls-cert certs/n1.crt");
    start_with_own_clock(&mut fleet, "n2", &flags);
    eventually("the nodes have compared their clocks", || {
        let status = feed(&mut fleet.command("status"), b"");
        String::from_utf8_lossy(&status.stdout).contains("24 hours behind")
    });
    eventually("a grant is stored", || fleet.succeeds("user grant oauth:app append --topics app"));
    let setup = Setup { fleet, provider, broker, http: String::new() };
    let log_in = |changes| setup.log_in(&mut setup.connect(), "old", &changes).unwrap();
    eventually("a token that has expired by the peer's clock is refused", || {
        let refusal = log_in(json!({"exp": now() - 3_600})).error_message.unwrap_or_default();
        refusal.contains("expired")
    });
    assert_eq!(log_in(json!({"nbf": now()})).error_code, 0);

    // The peer's last report expires during the pause, and no new one follows.
    let signal = |name, signal| setup.fleet.signal(name, signal);
    signal("n1", Signal::STOP);
    signal("n2", Signal::STOP);
    std::thread::sleep(Duration::from_secs(11));
    signal("n2", Signal::CONT);
    let reply = setup.log_in(&mut setup.connect(), "old", &json!({"exp": now() - 3_600}));
    assert!(reply.is_none_or(|it| it.error_code != 0), "an expired token is accepted");
}

#[test]
fn a_token_admits_its_user_until_it_expires_and_keys_outlast_an_outage() {
    let Some(it) = Setup::start() else { return };
    it.fleet.run("user grant oauth:other read --topics app");
    let (unchanged, cause) = (json!({}), |reply: Option<SaslAuthenticateResponse>| {
        reply.unwrap().error_message.unwrap().to_string()
    });
    assert_ne!(shake_hands(&mut Raw::connect(&it.broker), "OAUTHBEARER").0, 0);
    for (changes, expected) in [
        (json!({"exp": now() - 1}), "expired"),
        (json!({"aud": "other"}), "another audience"),
        (json!({"iss": "https://other"}), "another issuer"),
    ] {
        let mut raw = it.connect();
        let found = cause(it.log_in(&mut raw, "old", &changes));
        assert!(found.contains(expected) && !is_served(&mut raw), "{found}");
    }
    // A user without rights may be about to get some, so its client has to try again.
    assert_eq!(it.log_in(&mut it.connect(), "old", &json!({"sub": "admin"})), None);
    let groups = |size| json!({"groups": "g".repeat(size)});
    assert_eq!(it.log_in(&mut it.connect(), "old", &groups(30_000)), None);

    let (mut renewed, mut lapsed, soon) = (it.connect(), it.connect(), json!({"exp": now() + 8}));
    for raw in [&mut renewed, &mut lapsed] {
        let reply = it.log_in(raw, "old", &soon).unwrap();
        assert!((1..=8000).contains(&reply.session_lifetime_ms), "{reply:?}");
    }
    // A quota holds these connections until their tokens have expired.
    let set_quota = |rate| {
        let entries = vec![quota("user", "producer_byte_rate", rate)];
        let request = AlterClientQuotasRequest::default().with_entries(entries);
        assert_eq!(it.connect().call(1, &request).entries[0].error_code, 0);
    };
    let write = |size| produce("app", 0, record(vec![0; size]));
    set_quota(1.0);
    it.fleet.run("user grant oauth:gone append --topics app");
    let [mut patient, mut greedy, mut reading, mut deleted] =
        ["app", "app", "app", "gone"].map(|user| {
            let mut raw = it.connect();
            it.log_in(&mut raw, "old", &json!({"exp": soon["exp"], "sub": user}));
            (0..3).for_each(|_| raw.send(9, &write(100).with_acks(0)));
            raw
        });
    eventually("all are held", || it.metric("kafka_throttled_connections") == 4.0);
    it.fleet.change("user delete oauth:gone");
    // The keys stay in use when a read fails.
    *it.provider.key.lock().unwrap() = None;
    assert_eq!(it.log_in(&mut it.connect(), "new", &unchanged), None);
    await_log(&it.fleet, "n1", "cannot read the OAuth provider's keys");
    assert!(it.metric("kafka_oauth_key_failures_total") >= 1.0);
    eventually("the session ends", || !is_served(&mut lapsed));
    assert_eq!(it.metric("kafka_oauth_sessions_total{result=\"expired\"}"), 1.0);
    assert!(!is_served(&mut deleted));
    set_quota(1e12);
    assert!(is_served(&mut patient));
    assert_eq!(it.log_in(&mut patient, "old", &unchanged).unwrap().error_code, 0);
    reading.send(12, &fetch("app", &[0], 1));
    assert!(reading.receive::<FetchRequest>(12).is_err());
    greedy.call(9, &produce("none", 0, record(vec![0; 16 << 20])));
    assert!(!is_served(&mut greedy));
    it.fleet.await_read("app-0", "the held records are stored, except the deleted user's", |it| {
        it.len() == 10
    });
    let reply = it.log_in(&mut renewed, "old", &groups(20_000)).unwrap();
    assert!(reply.session_lifetime_ms > 500_000 && is_served(&mut renewed));
    let found = cause(it.log_in(&mut renewed, "old", &json!({"sub": "other"})));
    assert!(found.contains("cannot change its user") && !is_served(&mut renewed));

    *it.provider.key.lock().unwrap() = Some("new");
    await_log(&it.fleet, "n1", "keys are read again");
    let reply = it.log_in(&mut it.connect(), "new", &unchanged);
    assert_eq!(reply.unwrap().error_code, 0);
    assert_eq!(it.log_in(&mut it.connect(), "old", &unchanged), None);
    assert!(!log_of(&it.fleet, "n1").contains("eyJ"), "a token is logged");
}

#[test]
fn librdkafka_and_the_java_client_renew_their_tokens_and_follow_a_new_key() {
    let Some(jars) = built("jars").filter(|_| has_clients()) else {
        return;
    };
    let Some(it) = Setup::start() else { return };
    let endpoint = format!("http://{}/realm/token", it.provider.address);
    let mut python = command("python3", "");
    python.arg(source("oauth.py")).args([&it.broker, &endpoint]);
    python.env("no_proxy", "*");
    it.outlive_token("librdkafka", python);

    // The node learns of the key from the client's first attempt.
    *it.provider.key.lock().unwrap() = Some("new");
    let settings = format!(
        "security.protocol=SASL_SSL
         ssl.truststore.type=PEM
         ssl.truststore.location=ca.crt
         sasl.mechanism=OAUTHBEARER
         sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;
         sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler
         sasl.oauthbearer.token.endpoint.url={endpoint}
         sasl.oauthbearer.client.credentials.client.id=app
         sasl.oauthbearer.client.credentials.client.secret=secret
         sasl.login.refresh.window.factor=0.5
         sasl.login.refresh.min.period.seconds=0
         sasl.login.refresh.buffer.seconds=0"
    );
    fs::write(it.fleet.dir("certs/java.properties"), settings).unwrap();
    let mut java = command("java", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp");
    java.arg(jars.join("*"))
        .arg(format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={endpoint}"))
        .args("org.apache.kafka.tools.ConsoleProducer --sync --timeout 0 --topic app".split(' '))
        .args(["--command-config", "java.properties", "--bootstrap-server", &it.broker]);
    it.outlive_token("java", java);
}

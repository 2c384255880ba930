//! Connects to a broker, with TLS and a SASL login if they are wanted.

use std::fmt;
use std::io::{self, ErrorKind};
use std::num::NonZeroU32;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::BufMut;
use ring::{digest, hmac, pbkdf2};
use ringwood_net::clock;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use super::wire::{self, Reply, SASL_AUTHENTICATE, SASL_HANDSHAKE, Stream, denied};

/// How connections are secured. The default is plaintext.
#[derive(Clone, Debug, Default)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct Security {
    pub tls: Option<Arc<ClientConfig>>,
    pub login: Option<Login>,
}

/// A SASL login.
#[derive(Clone)]
pub struct Login {
    /// How the password is proved.
    pub mechanism: Mechanism,
    /// Not used with a token.
    pub user: String,
    /// Or the token.
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Login").field(&self.user).finish()
    }
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "these are Kafka's names")]
pub enum Mechanism {
    ScramSha256,
    ScramSha512,
    Plain,
    OauthBearer,
}

impl Mechanism {
    fn name(self) -> &'static str {
        ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN", "OAUTHBEARER"][self as usize]
    }
}

impl FromStr for Mechanism {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::ScramSha256, Self::ScramSha512, Self::Plain, Self::OauthBearer]
            .into_iter()
            .find(|it| it.name().eq_ignore_ascii_case(&text.replace('_', "-")))
            .ok_or("use scram-sha-256, scram-sha-512, plain or oauthbearer")
    }
}

impl Security {
    /// A refused login or certificate is `PermissionDenied`, and a broker without TLS is `Unsupported`.
    pub(super) async fn connect(&self, address: &str) -> io::Result<Stream> {
        let opened = self.open(address).await;
        opened.map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))
    }

    async fn open(&self, address: &str) -> io::Result<Stream> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut stream: Stream = match &self.tls {
            None => Box::new(socket),
            Some(config) => {
                let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                let host = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
                let connector = TlsConnector::from(Arc::clone(config));
                let stream = connector.connect(host.map_err(io::Error::other)?, socket);
                Box::new(stream.await.map_err(|error| match error.kind() {
                    ErrorKind::InvalidData => denied(format!("TLS failed: {error}")),
                    _ => io::Error::new(ErrorKind::Unsupported, "the broker does not speak TLS"),
                })?)
            }
        };
        if let Some(login) = &self.login {
            login.perform(&mut stream).await?;
        }
        Ok(stream)
    }
}

impl Login {
    async fn perform(&self, stream: &mut Stream) -> io::Result<()> {
        let Self { user, password, .. } = self;
        let (mut request, name) = (wire::request(SASL_HANDSHAKE), self.mechanism.name());
        wire::put_string(&mut request, name);
        let mut reply = wire::call(stream, request).await?;
        if reply.i16()? != 0 {
            let offered = reply.array(Reply::string)?.join(", ");
            let cause = format!("the broker does not offer {name}, but [{offered}]");
            return Err(denied(cause));
        }
        let (hash, key_derivation) = match self.mechanism {
            Mechanism::ScramSha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Mechanism::ScramSha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
            Mechanism::Plain => {
                let message = format!("\0{user}\0{password}");
                return exchange(stream, &message).await.map(drop);
            }
            Mechanism::OauthBearer => {
                let message = format!("n,,\x01auth=Bearer {password}\x01\x01");
                return match exchange(stream, &message).await?.as_str() {
                    "" => Ok(()),
                    cause => Err(denied(format!("the token was refused: {cause}"))),
                };
            }
        };
        // RFC 5802, without channel binding.
        let nonce = format!("{:x}{:x}", clock::random_u64(), clock::random_u64());
        let name = user.replace('=', "=3D").replace(',', "=2C");
        let first = format!("n={name},r={nonce}");
        let challenge = exchange(stream, &format!("n,,{first}")).await?;
        let field = |name| challenge.split(',').find_map(|it| it.strip_prefix(name));
        let (Some(nonce), Some(salt), Some(iterations)) = (
            field("r=").filter(|it| it.starts_with(&nonce)),
            field("s=").and_then(|it| BASE64.decode(it).ok()),
            field("i=").and_then(|it| it.parse::<NonZeroU32>().ok()),
        ) else {
            return Err(wire::malformed());
        };
        let mut salted = vec![0; hash.digest_algorithm().output_len()];
        pbkdf2::derive(key_derivation, iterations, &salt, password.as_bytes(), &mut salted);
        let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(hash, key), text.as_bytes());
        let last = format!("c=biws,r={nonce}");
        let transcript = format!("{first},{challenge},{last}");
        let client_key = sign(&salted, "Client Key");
        let stored_key = digest::digest(hash.digest_algorithm(), client_key.as_ref());
        let signature = sign(stored_key.as_ref(), &transcript);
        let pairs = client_key.as_ref().iter().zip(signature.as_ref());
        let proof = BASE64.encode(Vec::from_iter(pairs.map(|(a, b)| a ^ b)));
        let expected = BASE64.encode(sign(sign(&salted, "Server Key").as_ref(), &transcript));
        match exchange(stream, &format!("{last},p={proof}")).await? == format!("v={expected}") {
            true => Ok(()),
            false => Err(denied("the broker did not prove that it knows the user")),
        }
    }
}

async fn exchange(stream: &mut Stream, message: &str) -> io::Result<String> {
    let mut request = wire::request(SASL_AUTHENTICATE);
    request.put_u32(message.len() as u32);
    request.put_slice(message.as_bytes());
    let mut reply = wire::call(stream, request).await?;
    match (reply.i16()?, reply.string()?, reply.i32()?) {
        (0, _, size) => Ok(String::from_utf8_lossy(&reply.take(size)?).into_owned()),
        (_, cause, _) => Err(denied(format!("the login failed: {cause}"))),
    }
}

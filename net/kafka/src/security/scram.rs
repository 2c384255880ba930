//! The server's side of SASL/SCRAM (RFC 5802 and RFC 7677), without channel binding.
//!
//! As in Kafka, names and passwords are UTF-8 and are not normalised.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::{digest, hmac, pbkdf2};
use ringwood_core::catalog::access::Verifier;
use ringwood_net::client::admin::Change;
use ringwood_net::clock;
use subtle::ConstantTimeEq;

/// Kafka accepts 4,096 to 16,384, and so do its clients.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(8192).unwrap();
const SALT_SIZE: usize = 16;

#[derive(Clone, Copy)]
pub(crate) struct Mechanism {
    pub(crate) name: &'static str,
    hmac: &'static hmac::Algorithm,
    pbkdf2: &'static pbkdf2::Algorithm,
}

pub(crate) static MECHANISMS: [Mechanism; 2] = [
    Mechanism {
        name: "SCRAM-SHA-256",
        hmac: &hmac::HMAC_SHA256,
        pbkdf2: &pbkdf2::PBKDF2_HMAC_SHA256,
    },
    Mechanism {
        name: "SCRAM-SHA-512",
        hmac: &hmac::HMAC_SHA512,
        pbkdf2: &pbkdf2::PBKDF2_HMAC_SHA512,
    },
];

/// The change that sets a user's password for SASL/SCRAM and SASL/PLAIN, or removes it. Only salted
/// hashes leave this process.
#[must_use]
pub fn set_password(user: &str, password: Option<&str>) -> Change {
    let verifiers = password.into_iter().flat_map(|password| {
        MECHANISMS.map(|it| it.verifier(password, &random::<SALT_SIZE>(), ITERATIONS))
    });
    Change::SetPassword { user: user.to_owned(), verifiers: verifiers.collect() }
}

pub(crate) fn random<const SIZE: usize>() -> [u8; SIZE] {
    let mut bytes = [0; SIZE];
    clock::fill_random(&mut bytes);
    bytes
}

pub(crate) fn nonce() -> String {
    BASE64.encode(random::<18>())
}

impl Mechanism {
    fn sign(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(*self.hmac, key), data).as_ref().to_vec()
    }

    fn hash(self, data: &[u8]) -> Vec<u8> {
        digest::digest(self.hmac.digest_algorithm(), data).as_ref().to_vec()
    }

    fn verifier(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Verifier {
        let mut salted = vec![0; self.hmac.digest_algorithm().output_len()];
        pbkdf2::derive(*self.pbkdf2, iterations, salt, password.as_bytes(), &mut salted);
        self.salted_verifier(&salted, salt, iterations.get())
    }

    pub(crate) fn salted_verifier(self, salted: &[u8], salt: &[u8], iterations: u32) -> Verifier {
        Verifier {
            mechanism: self.name.into(),
            iterations,
            salt: salt.to_vec(),
            stored_key: self.hash(&self.sign(salted, b"Client Key")),
            server_key: self.sign(salted, b"Server Key"),
        }
    }

    /// Whether the verifier was made from this password. It takes milliseconds.
    pub(crate) fn matches(self, verifier: &Verifier, password: &str) -> bool {
        NonZeroU32::new(verifier.iterations).is_some_and(|iterations| {
            let derived = self.verifier(password, &verifier.salt, iterations);
            derived.stored_key.ct_eq(&verifier.stored_key).into()
        })
    }

    /// Matches no password. An unknown user gets it, and so fails at the same step as a wrong password.
    pub(crate) fn decoy(self, secret: &[u8], user: &str) -> Verifier {
        Verifier {
            mechanism: self.name.into(),
            iterations: ITERATIONS.get(),
            salt: self.sign(secret, user.as_bytes())[..SALT_SIZE].to_vec(),
            stored_key: self.hash(&random::<32>()),
            server_key: Vec::new(),
        }
    }
}

/// An exchange that waits for the client's proof.
pub(crate) struct Challenge {
    pub(crate) user: String,
    /// The server's first message.
    pub(crate) message: String,
    mechanism: Mechanism,
    pub(crate) verifier: Verifier,
    client_first: String,
    binding: String,
    client_nonce: String,
    nonce: String,
}

impl Challenge {
    /// Answers the client's first message; `None` if it is malformed.
    pub(crate) fn new(
        mechanism: Mechanism,
        message: &[u8],
        server_nonce: &str,
        verifier_of: impl FnOnce(&str) -> Verifier,
    ) -> Option<Self> {
        let message = str::from_utf8(message).ok()?;
        let (flag, rest) = message.split_once(',')?;
        let (acts_as, bare) = rest.split_once(',')?;
        let mut fields = bare.split(',');
        let (name, client_nonce) =
            (fields.next()?.strip_prefix("n=")?, fields.next()?.strip_prefix("r=")?);
        let acts_as_itself = acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(name);
        if !["n", "y"].contains(&flag) || !acts_as_itself || client_nonce.is_empty() {
            return None;
        }
        let user = name.replace("=2C", ",").replace("=3D", "=");
        let (verifier, nonce) = (verifier_of(&user), format!("{client_nonce}{server_nonce}"));
        Some(Self {
            message: format!(
                "r={nonce},s={},i={}",
                BASE64.encode(&verifier.salt),
                verifier.iterations
            ),
            binding: BASE64.encode(&message[..message.len() - bare.len()]),
            client_first: bare.to_owned(),
            client_nonce: client_nonce.to_owned(),
            user,
            mechanism,
            verifier,
            nonce,
        })
    }

    /// The signed part of the client's last message, and its proof; `None` unless it answers this challenge.
    pub(crate) fn parse<'a>(&self, message: &'a [u8]) -> Option<(&'a str, Vec<u8>)> {
        let (signed, proof) = str::from_utf8(message).ok()?.rsplit_once(",p=")?;
        let mut fields = signed.split(',');
        let (binding, nonce) =
            (fields.next()?.strip_prefix("c=")?, fields.next()?.strip_prefix("r=")?);
        // librdkafka before 2.6.1 repeats its own nonce.
        let is_fresh =
            nonce == self.nonce || nonce.strip_prefix(&self.client_nonce) == Some(&self.nonce);
        (is_fresh && binding == self.binding).then_some((signed, BASE64.decode(proof).ok()?))
    }

    /// The server's last message, if the client has proved that it knows the password.
    pub(crate) fn verify(&self, (signed, proof): (&str, Vec<u8>)) -> Option<String> {
        let (mechanism, verifier) = (self.mechanism, &self.verifier);
        let transcript = format!("{},{},{signed}", self.client_first, self.message);
        let signature = mechanism.sign(&verifier.stored_key, transcript.as_bytes());
        let client_key =
            Vec::from_iter(proof.iter().zip(&signature).map(|(one, other)| one ^ other));
        let is_proved = bool::from(mechanism.hash(&client_key).ct_eq(&verifier.stored_key));
        let own = mechanism.sign(&verifier.server_key, transcript.as_bytes());
        (is_proved && proof.len() == signature.len()).then(|| format!("v={}", BASE64.encode(own)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The example in section 3 of RFC 7677.
    const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn verifier(password: &str) -> Verifier {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        MECHANISMS[0].verifier(password, &salt, NonZeroU32::new(4096).unwrap())
    }

    fn log_in(verifier: &Verifier, nonce: &str, [first, last]: [&[u8]; 2]) -> Option<String> {
        let challenge = Challenge::new(MECHANISMS[0], first, nonce, |_| verifier.clone())?;
        challenge.verify(challenge.parse(last)?)
    }

    #[test]
    fn only_the_right_password_and_a_fresh_unaltered_exchange_log_in() {
        let (right, messages) = (verifier("pencil"), [FIRST, LAST].map(str::as_bytes));
        assert_eq!(
            log_in(&right, NONCE, messages).unwrap(),
            "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
        assert_eq!(log_in(&right, "replayed", messages), None);
        assert_eq!(log_in(&verifier("pen"), NONCE, messages), None);
        assert_eq!(log_in(&MECHANISMS[0].decoy(b"secret", "user"), NONCE, messages), None);
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..5000 {
            let mut altered = messages.map(<[u8]>::to_vec);
            let message = &mut altered[random.usize(..2)];
            let at = random.usize(..message.len());
            match random.u8(..3) {
                0 => message[at] ^= random.u8(1..),
                1 => message.truncate(at),
                _ => message.insert(at, b",=pnr"[random.usize(..5)]),
            }
            assert_eq!(log_in(&right, NONCE, [&altered[0], &altered[1]]), None);
        }
    }
}

//! A certificate authority in a directory, for `cert` and `dev --secure`.

use std::fmt::Display;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use ringwood_net::security::{NODE_UNIT, Tls, pem};
use ringwood_net::{clock, text};
use time::OffsetDateTime;

use crate::cli::exit::{Exit, Failure};
use crate::cli::refusal;
use crate::cli::tls::{CA_FILE, GOSSIP_KEY_FILE};

pub const CA_KEY_FILE: &str = "ca.key";
/// The certificates that have been issued or replaced, without their keys. It outlasts their own files.
pub const ISSUED_FILE: &str = "issued.pem";
pub const YEAR: Duration = Duration::from_secs(365 * 86_400);
/// A certificate is valid from this long ago, in case a clock is behind.
const BACKDATE: Duration = Duration::from_secs(3600);

/// The owner of a certificate.
pub enum Subject<'a> {
    /// The node's name, and the host names and IP addresses at which clients reach it.
    Node(&'a str, Vec<String>),
    User(&'a str),
}

/// The directory that holds a CA and the certificates that it has issued.
pub struct Authority<'a>(pub &'a Path);

fn file_failure(path: &Path, error: impl Display) -> Failure {
    Failure::new(Exit::Refused, format!("{}: {error}", path.display()))
}

fn internal(error: rcgen::Error) -> Failure {
    Failure::new(Exit::Internal, format!("cannot create the certificate: {error}"))
}

fn params(
    name: &str,
    hosts: Vec<String>,
    lifetime: Duration,
) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(hosts).map_err(internal)?;
    let now = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(clock::date().0);
    (params.not_before, params.not_after) = (now - BACKDATE, now + lifetime);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

/// Writes `PATH.new`, and returns its path. Only the owner may read a secret.
fn stage(path: &Path, text: &str, is_secret: bool) -> Result<PathBuf, Failure> {
    let staged = path.with_added_extension("new");
    let write = || -> io::Result<()> {
        let _ = fs::remove_file(&staged);
        let mode = if is_secret { 0o600 } else { 0o644 };
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&staged)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|error| file_failure(path, error).fix("use a writable --dir"))?;
    Ok(staged)
}

/// Renames a staged file, so that a running node never reads half of it.
fn publish(staged: &Path) -> Result<(), Failure> {
    let path = staged.with_extension("");
    fs::rename(staged, &path).map_err(|error| file_failure(&path, error))
}

impl Authority<'_> {
    pub fn exists(&self) -> bool {
        self.0.join(CA_FILE).exists()
    }

    /// Fails if the directory has a CA.
    pub fn check_is_new(&self) -> Result<(), Failure> {
        if let Some(path) =
            [CA_FILE, CA_KEY_FILE].map(|it| self.0.join(it)).iter().find(|it| it.exists())
        {
            return Err(file_failure(path, "a CA exists already")
                .fix("use it with 'ringwood cert issue', or give another --dir"));
        }
        Ok(())
    }

    /// Creates the CA, and a gossip key unless there is one.
    pub fn create(&self, lifetime: Duration) -> Result<(), Failure> {
        self.check_is_new()?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(self.0);
        created.map_err(|error| file_failure(self.0, error).fix("use a writable --dir"))?;
        // Distinct names keep two CAs apart while both are trusted.
        let mut params =
            params(&format!("Ringwood CA {:016x}", clock::random_u64()), Vec::new(), lifetime)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(internal)?;
        let certificate = params.self_signed(&key).map_err(internal)?;
        let mut staged = vec![stage(&self.0.join(CA_KEY_FILE), &key.serialize_pem(), true)?];
        if !self.0.join(GOSSIP_KEY_FILE).exists() {
            let mut bytes = [0; 32];
            clock::fill_random(&mut bytes);
            let digits = bytes.map(|byte| format!("{byte:02x}")).concat();
            staged.push(stage(&self.0.join(GOSSIP_KEY_FILE), &(digits + "\n"), true)?);
        }
        staged.push(stage(&self.0.join(CA_FILE), &certificate.pem(), false)?);
        staged.iter().try_for_each(|it| publish(it))
    }

    /// The path of `NAME.crt`.
    pub fn certificate(&self, name: &str) -> PathBuf {
        self.0.join(format!("{name}.crt"))
    }

    /// Writes `NAME.crt` and `NAME.key`, replacing earlier ones.
    pub fn issue(&self, subject: Subject<'_>, lifetime: Duration) -> Result<PathBuf, Failure> {
        let (path, certificate, key) = self.sign(subject, lifetime)?;
        let key = stage(&path.with_extension("key"), &key, true)?;
        let staged = [key, stage(&path, &certificate, false)?];
        self.record(&[&path, &staged[1]])?;
        staged.iter().try_for_each(|it| publish(it))?;
        Ok(path)
    }

    /// Makes and checks a certificate in memory. Returns its path, its text and its key.
    pub fn sign(
        &self,
        subject: Subject<'_>,
        lifetime: Duration,
    ) -> Result<(PathBuf, String, String), Failure> {
        let issuer = self.issuer()?;
        let (name, hosts) = match subject {
            Subject::Node(name, hosts) => (name, Some(hosts)),
            Subject::User(name) => (name, None),
        };
        let path = self.certificate(name);
        let key_path = path.with_extension("key");
        if [CA_KEY_FILE, GOSSIP_KEY_FILE].iter().any(|it| key_path.ends_with(it)) {
            return Err(
                file_failure(&key_path, "that file is the cluster's own").fix("use another name")
            );
        }
        let mut params = params(name, hosts.clone().unwrap_or_default(), lifetime)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if hosts.is_some() {
            params.distinguished_name.push(DnType::OrganizationalUnitName, NODE_UNIT);
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate().map_err(internal)?;
        let certificate = params.signed_by(&key, &issuer).map_err(internal)?;
        let (certificate, key) = (certificate.pem(), key.serialize_pem());
        let paths = [self.0.join(CA_FILE), path.clone(), key_path];
        // A key that is not the CA's must not replace a working certificate.
        if let Err(error) = Tls::verify_new(&paths, &certificate, &key) {
            return Err(refusal::refused(error).fix(format!(
                "check that {CA_KEY_FILE} belongs to the first certificate in {CA_FILE}"
            )));
        }
        Ok((path, certificate, key))
    }

    /// Adds the certificates in these files to [`ISSUED_FILE`], unless it has them.
    fn record(&self, files: &[&Path]) -> Result<(), Failure> {
        let path = self.0.join(ISSUED_FILE);
        let known = text::read(&path).unwrap_or_default();
        // What is appended is UTF-8.
        if !known.is_empty() && fs::read(&path).is_ok_and(|it| text::Wide::detect(&it).is_some()) {
            publish(&stage(&path, &known, false)?)?;
        }
        let texts = files.iter().flat_map(|it| text::read(it));
        let is_new = |it: &String| {
            pem::certificates(it.as_bytes()).is_ok()
                && !it.contains("PRIVATE KEY")
                && !known.contains(it)
        };
        let text = String::from_iter(texts.filter(is_new).map(|it| it + "\n"));
        let file = OpenOptions::new().append(true).create(true).open(&path);
        file.and_then(|mut it| it.write_all(text.as_bytes()).and_then(|()| it.sync_all()))
            .map_err(|error| file_failure(&path, error).fix("use a writable --dir"))
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, Failure> {
        let read = |name| {
            let path = self.0.join(name);
            fs::read(&path).map_err(|error| {
                file_failure(&path, error).fix("give the --dir of 'ringwood cert init'; if the CA's key is lost, create a new CA and trust both")
            })
        };
        let invalid = |name| move |cause| file_failure(&self.0.join(name), cause);
        let certificates = pem::certificates(&read(CA_FILE)?).map_err(invalid(CA_FILE))?;
        let key = pem::private_key(&read(CA_KEY_FILE)?).map_err(invalid(CA_KEY_FILE))?;
        let key = KeyPair::try_from(&key).map_err(|_| {
            invalid(CA_KEY_FILE)("not an unencrypted PKCS #8 key")
                .fix("convert it with 'openssl pkey'")
        })?;
        Issuer::from_ca_cert_der(&certificates[0], key)
            .map_err(|_| invalid(CA_FILE)("not a valid certificate").fix("copy the file again"))
    }
}

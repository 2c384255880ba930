//! Reads the `AWS_*` variables.
//!
//! `object_store` takes their values as they are, and uses the instance's role whenever other credentials
//! are incomplete. A backup would then be written with rights that nobody chose.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::{Certificate, ClientOptions, RetryConfig};
use ringwood_net::security::pem;

use super::is_plain;
use super::token::{self, Token};
use crate::cli::exit::{Exit, Failure};

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";
const IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const ROLE: &str = "AWS_ROLE_ARN";
const TASK_PATH: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
const POD_URL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const POD_TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
const POD_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
const PROFILE: &str = "AWS_PROFILE";
const PROFILES: &str = "AWS_SHARED_CREDENTIALS_FILE";
const METADATA: &str = "AWS_METADATA_ENDPOINT";

/// The sources of credentials, by precedence: the variables that each needs, and the others that belong to it.
const SOURCES: [(&[&str], &[&str]); 4] = [
    (&[KEY_ID, SECRET], &[TOKEN]),
    (&[IDENTITY, ROLE], &[]),
    (&[TASK_PATH], &[]),
    (&[POD_URL], &[POD_TOKEN, POD_TOKEN_FILE]),
];

/// The variables, without surrounding white space: a secret from a file often ends with a newline.
pub(super) struct Environment(BTreeMap<String, String>);

impl Environment {
    pub(super) fn new(variables: impl Iterator<Item = (OsString, OsString)>) -> Self {
        let text = |it: OsString| it.to_string_lossy().trim().to_owned();
        let all = variables.map(|(name, value)| (text(name), text(value)));
        let mut all = BTreeMap::from_iter(all.filter(|(name, _)| name.starts_with("AWS_")));
        if let Some(url) = all.remove("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
            all.entry(METADATA.into()).or_insert(url);
        }
        Self(all)
    }

    /// An empty variable counts as not set.
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|it| &**it).filter(|it| !it.is_empty())
    }

    /// Also returns the variables that give the credentials.
    pub(super) fn configure(mut self, bucket: &str) -> Result<(AmazonS3Builder, String), Failure> {
        let source = self.source()?;
        if source == [PROFILE] {
            self.load_profile()?;
        }
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let builder = AmazonS3Builder::new().with_retry(retry);
        let mut builder = builder.with_client_options(self.client_options()?);
        // A bucket with Object Lock refuses an upload without one.
        let checksums = self.get("AWS_REQUEST_CHECKSUM_CALCULATION");
        if !checksums.is_some_and(|it| it.eq_ignore_ascii_case("when_required")) {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        for name in self.0.keys() {
            if let (Ok(key), Some(value)) = (name.to_lowercase().parse(), self.get(name)) {
                builder = builder.with_config(key, check(name, key, value)?);
            }
        }
        builder = builder.with_bucket_name(bucket);
        let file = |name| self.get(name).map(|path| Token::File(path.into()));
        let token = match source {
            [IDENTITY, ROLE] => file(IDENTITY),
            [POD_URL] if self.get(POD_TOKEN_FILE).is_some() => file(POD_TOKEN_FILE),
            [POD_URL] => {
                let text = self.get(POD_TOKEN).unwrap_or_default();
                check_characters(POD_TOKEN, text, true)?;
                Some(Token::Text(text.into()))
            }
            _ => None,
        };
        if let Some(token) = token {
            builder = token::provide(builder, token)?;
        }
        Ok((builder, source.join(" and ")))
    }

    fn client_options(&self) -> Result<ClientOptions, Failure> {
        let options = ClientOptions::new().with_allow_http(true);
        let options = options.with_timeout_disabled();
        let Some(path) = self.get("AWS_CA_BUNDLE") else {
            return Ok(options);
        };
        let invalid = |why| Failure::new(Exit::Usage, format!("AWS_CA_BUNDLE: {path}: {why}"));
        let bytes = pem::read(path.as_ref()).map_err(invalid)?;
        let all = pem::certificates(&bytes).map_err(|it| invalid(it.into()))?;
        let all = all.iter().flat_map(|it| Certificate::from_der(it));
        Ok(all.fold(options, ClientOptions::with_root_certificate))
    }

    /// The files that [`configure`](Self::configure) reads.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let uses_profile = self.source().is_ok_and(|it| it == [PROFILE]);
        let bundle = self.get("AWS_CA_BUNDLE").map(PathBuf::from);
        bundle.into_iter().chain(uses_profile.then(|| self.profiles())).collect()
    }

    fn profiles(&self) -> PathBuf {
        let home = || std::env::home_dir().unwrap_or_default().join(".aws/credentials");
        self.get(PROFILES).map_or_else(home, PathBuf::from)
    }

    /// Takes the keys of a profile in the file of credentials.
    fn load_profile(&mut self) -> Result<(), Failure> {
        let path = self.profiles();
        let (name, text) =
            (self.get(PROFILE).unwrap_or("default"), ringwood_net::text::read(&path));
        let refusal = |why: String| {
            let cause = format!("no credentials for S3 in {}: {why}", path.display());
            let fix = "for a role or single sign-on, first run: eval \"$(aws configure export-credentials --format env)\"";
            Failure::new(Exit::Auth, cause).fix(fix)
        };
        let mut keys = profile(&text.map_err(|it| refusal(it.to_string()))?, name);
        if let Some(missing) = [KEY_ID, SECRET].iter().find(|it| !keys.contains_key(**it)) {
            return Err(refusal(format!("profile {name} has no {}", missing.to_lowercase())));
        }
        for (name, value) in &keys {
            let place = format!("{} in {}", name.to_lowercase(), path.display());
            check_characters(&place, value, name != SECRET)?;
        }
        self.0.append(&mut keys);
        Ok(())
    }

    /// The variables of the first source of which any is set. It must be complete.
    fn source(&self) -> Result<&'static [&'static str], Failure> {
        let refusal = |cause: String, fix: &str| Err(Failure::new(Exit::Auth, cause).fix(fix));
        let is_set = |name: &&&str| self.get(name).is_some();
        for (needed, others) in SOURCES {
            let Some(present) = needed.iter().chain(others).find(is_set) else {
                continue;
            };
            return match needed.iter().find(|it| !is_set(it)) {
                None => Ok(needed),
                Some(missing) => refusal(
                    format!("incomplete credentials for S3: {missing} is empty or not set"),
                    &format!("set it, or unset {present}"),
                ),
            };
        }
        let mut names = SOURCES.iter().flat_map(|(needed, _)| *needed);
        if let Some(name) = names.find(|it| self.0.contains_key(**it)) {
            let cause = format!("incomplete credentials for S3: {name} is empty");
            return refusal(cause, "give it a value, or unset it");
        }
        if [PROFILE, PROFILES].iter().any(|it| is_set(&it)) {
            return Ok(&[PROFILE]);
        }
        // The default address would be tried for a long time on the many hosts that lack the service.
        match self.get(METADATA) {
            Some(_) => Ok(&[METADATA]),
            None => refusal(
                "no credentials for S3".into(),
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or see 'ringwood backup --help'",
            ),
        }
    }
}

/// The credentials in one section of an INI file, under the names of their variables.
fn profile(text: &str, name: &str) -> BTreeMap<String, String> {
    let (mut section, mut keys) = (None, BTreeMap::new());
    for line in text.lines().map(str::trim) {
        if let Some(rest) = line.strip_prefix('[') {
            section = rest.split_once(']').map(|it| it.0.trim());
        } else if let Some((key, value)) = line.split_once('=').filter(|_| section == Some(name)) {
            keys.insert(key.trim().to_uppercase(), without_comment(value).to_owned());
        }
    }
    keys.retain(|key, value| [KEY_ID, SECRET, TOKEN].contains(&&**key) && !value.is_empty());
    keys
}

/// A comment starts with `#` or `;` after white space. A secret may contain those, and start with them.
fn without_comment(value: &str) -> &str {
    let value = value.trim();
    let starts_comment = |at: &usize| match at {
        0 => value[1..].chars().next().is_none_or(char::is_whitespace),
        _ => value[..*at].ends_with(char::is_whitespace),
    };
    let start = value.match_indices(['#', ';']).map(|it| it.0).find(starts_comment);
    value[..start.unwrap_or(value.len())].trim_end()
}

/// Refuses a value that cannot be part of a request. The message omits it, as it may be a secret.
fn check<'a>(name: &str, key: Key, value: &'a str) -> Result<&'a str, Failure> {
    // The settings of a proxy may hold a certificate, which has several lines.
    if !matches!(key, Key::Client(_)) {
        check_characters(name, value, matches!(key, Key::AccessKeyId | Key::Token))?;
    }
    let is_url = || {
        let url = reqwest::Url::parse(value);
        url.is_ok_and(|it| value.to_lowercase().starts_with(&format!("{}://", it.scheme())))
            && value.to_lowercase().starts_with("http")
            && value.parse::<hyper::Uri>().is_ok()
    };
    let rule = match key {
        Key::Endpoint
        | Key::S3Endpoint
        | Key::StsEndpoint
        | Key::MetadataEndpoint
        | Key::ContainerCredentialsFullUri => match is_url() {
            true => {
                return Ok(value.trim_end_matches(|it| it == '/' && key == Key::MetadataEndpoint));
            }
            false => "must be a URL that starts with https:// or http://",
        },
        Key::Region | Key::DefaultRegion if !is_plain(value) => "must be a name such as eu-west-1",
        // The environment files of systemd and Docker keep it.
        Key::AccessKeyId | Key::Token if without_comment(value) != value => {
            "has a comment after its value"
        }
        Key::AccessKeyId | Key::SecretAccessKey | Key::Token => match value.as_bytes() {
            [b'"', .., b'"'] | [b'\'', .., b'\''] => "has quotes around its value",
            _ => return Ok(value),
        },
        _ => return Ok(value),
    };
    Err(Failure::new(Exit::Usage, format!("{name} {rule}")))
}

/// Refuses the invisible characters that pasting adds, and in an HTTP header all that are not ASCII.
pub(super) fn check_characters(name: &str, value: &str, is_header: bool) -> Result<(), Failure> {
    for (position, character) in (1..).zip(value.chars()) {
        let what = match u32::from(character) {
            _ if character.is_control() => "a line break or a control character",
            0xa0 | 0xad | 0x200b..=0x200f | 0x2028..=0x202f | 0x2060 | 0xfeff => {
                "an invisible character"
            }
            0x80.. if is_header => "a character that is not ASCII",
            _ => continue,
        };
        let cause = format!("{name} has {what} at position {position}");
        return Err(Failure::new(Exit::Usage, cause).fix("remove it, or type the value again"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_has_only_the_keys_of_its_own_section() {
        let mut random = fastrand::Rng::with_seed(1);
        let noise = [
            "",
            "# aws_session_token = x",
            "aws_session_token=",
            "aws_session_token = # none",
            "endpoint=x",
            "é]",
            "=",
        ];
        for _ in 0..1000 {
            let mut sections = ["a", "ab", "b"].map(|name| {
                let mut lines = Vec::from_iter((0..3).flat_map(|_| random.choice(noise)));
                let key = format!(
                    " aws_access_key_id {}#{name};={}",
                    ["=", "= "][random.usize(..2)],
                    ["", "  # for backups", "\t;x = y"][random.usize(..3)]
                );
                lines.insert(random.usize(..4), &key);
                format!("[{name}] \n{}\n", lines.join(["\n", "\r\n"][random.usize(..2)]))
            });
            random.shuffle(&mut sections);
            let expected = BTreeMap::from([(KEY_ID.into(), "#a;=".into())]);
            assert_eq!(profile(&sections.concat(), "a"), expected);
            assert!(profile(&sections.concat(), "c").is_empty());
        }
        assert!(check(KEY_ID, Key::AccessKeyId, "a # for backups").is_err());
    }

    #[test]
    fn the_role_of_the_instance_is_used_only_if_no_other_credentials_are_named() {
        let names = Vec::from_iter(SOURCES.iter().flat_map(|it| it.0.iter().chain(it.1)));
        let values = ["", "\n", "http://127.0.0.1:1", " http://127.0.0.1:1\r\n"];
        let (mut random, mut accepted_count) = (fastrand::Rng::with_seed(1), 0);
        for _ in 0..1000 {
            let mut variables = vec![(METADATA, values[2])];
            for _ in 0..random.usize(1..5) {
                variables.push((random.choice(&names).unwrap(), values[random.usize(..4)]));
            }
            let environment =
                Environment::new(variables.iter().map(|it| (it.0.into(), it.1.into())));
            match environment.source() {
                Ok([METADATA]) => {
                    let mut others = environment.0.iter().filter(|it| it.0 != METADATA);
                    assert!(others.all(|it| it.0.contains("_TOKEN") && it.1.is_empty()));
                }
                Ok(source) => {
                    assert!(source.iter().all(|it| environment.get(it) == Some(values[2])));
                    accepted_count += 1;
                }
                Err(failure) => assert!(failure.cause().starts_with("incomplete")),
            }
        }
        assert!(accepted_count > 100);
    }
}

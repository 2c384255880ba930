//! The client's message in SASL/PLAIN (RFC 4616) and in SASL/OAUTHBEARER (RFC 7628).

/// The user and the password. A client cannot act as another user.
pub(super) fn plain(message: &[u8]) -> Option<(&str, &str)> {
    let (acts_as, rest) = str::from_utf8(message).ok()?.split_once('\0')?;
    let (user, password) = rest.split_once('\0')?;
    let is_whole = !user.is_empty() && !password.is_empty() && !password.contains('\0');
    (is_whole && (acts_as.is_empty() || acts_as == user)).then_some((user, password))
}

/// The name that the client claims, which may be empty, and its token. Extensions are ignored.
pub(super) fn bearer(message: &[u8]) -> Option<(String, &str)> {
    let message = str::from_utf8(message).ok()?.strip_suffix("\x01\x01")?;
    let (header, pairs) = message.split_once(",\x01")?;
    let acts_as = match header {
        "n," => "",
        _ => header.strip_prefix("n,a=")?,
    };
    let mut pairs = pairs.split('\x01');
    let (scheme, token) = pairs.find_map(|it| it.strip_prefix("auth="))?.split_once(' ')?;
    let acts_as = acts_as.replace("=2C", ",").replace("=3D", "=");
    scheme.eq_ignore_ascii_case("bearer").then_some((acts_as, token.trim_start_matches(' ')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_gives_what_was_put_in_and_noise_gives_no_panic() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let mut word = || {
                let letters = (0..random.usize(1..9)).map(|_| random.choice(['a', 'é', '=', ',']));
                letters.flatten().collect::<String>()
            };
            let (user, secret) = (word(), word());
            let escaped = user.replace('=', "=3D").replace(',', "=2C");
            let messages = [
                format!("\0{user}\0{secret}"),
                format!("{user}\0{user}\0{secret}"),
                format!("n,,\x01auth=Bearer {secret}\x01\x01"),
                format!("n,a={escaped},\x01host=h\x01auth=bearer  {secret}\x01x=y\x01\x01"),
            ];
            let [short, long, unnamed, named] = messages.each_ref().map(String::as_bytes);
            assert_eq!([plain(short), plain(long)], [Some((&*user, &*secret)); 2]);
            assert_eq!(bearer(unnamed), Some((String::new(), &*secret)));
            assert_eq!(bearer(named), Some((user.clone(), &*secret)));
            for message in messages {
                let mut bytes = message.into_bytes();
                bytes.insert(random.usize(..bytes.len()), random.u8(..));
                bytes.truncate(random.usize(1..2 * bytes.len()));
                assert!(plain(&bytes).is_none() || bearer(&bytes).is_none());
            }
        }
        for message in ["", "a\0b", "\0\0p", "\0u\0", "admin\0u\0p", "\0u\0p\0"] {
            assert_eq!(plain(message.as_bytes()), None, "{message:?}");
        }
        for message in ["n,,\x01auth=Basic t\x01\x01", "n,,\x01auth=Bearer t"] {
            assert_eq!(bearer(message.as_bytes()), None, "{message:?}");
        }
    }
}

//! Wrong certificates, files from openssl, and reloads.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};
use ringwood_testing::{Fleet, command, skip, succeed};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, ServerConnection};

use super::{await_log, issue_node, log_of, secure_fleet, serve};

/// Writes `certs/expired-UNIT.crt` and its key: a certificate for `n1` that expired in 2021.
pub(super) fn issue_expired(fleet: &Fleet, unit: &str) {
    let read = |name| fs::read_to_string(fleet.dir(name)).unwrap();
    let issuer = Issuer::from_ca_cert_pem(
        &read("certs/ca.crt"),
        KeyPair::from_pem(&read("certs/ca.key")).unwrap(),
    );
    let (mut params, key) =
        (CertificateParams::new(["127.0.0.1".into()]).unwrap(), KeyPair::generate().unwrap());
    params.distinguished_name.push(DnType::CommonName, "n1");
    params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
    params.not_after = date_time_ymd(2021, 3, 4);
    fs::write(
        fleet.dir(&format!("certs/expired-{unit}.crt")),
        params.signed_by(&key, &issuer.unwrap()).unwrap().pem(),
    )
    .unwrap();
    fs::write(fleet.dir(&format!("certs/expired-{unit}.key")), key.serialize_pem()).unwrap();
}

/// Starts a TLS server with a certificate that a real node would refuse to use. Returns its address.
fn present(fleet: &Fleet, name: &str) -> String {
    let path = |extension| fleet.dir(&format!("certs/{name}.{extension}"));
    let (chain, key) =
        (CertificateDer::from_pem_file(path("crt")), PrivateKeyDer::from_pem_file(path("key")));
    #[allow(deprecated, reason = "there is only one provider")]
    let config = ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(vec![chain.unwrap()], key.unwrap());
    let (config, listener) = (Arc::new(config.unwrap()), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = ServerConnection::new(Arc::clone(&config)).unwrap().complete_io(&mut stream);
        }
    });
    address
}

#[test]
fn each_wrong_certificate_gets_an_error_that_names_the_cause() {
    let mut fleet = secure_fleet(1, "--logs a", "");
    issue_expired(&fleet, "ringwood-node");
    issue_expired(&fleet, "user");
    fleet.run("cert init --dir other");
    fleet.run("cert issue --dir other --node n1 --host h");
    fleet.run("cert issue --node n2 --host h");
    for (args, cause) in [
        (
            "--tls-cert certs/expired-user.crt".into(),
            "caller's certificate was refused: it has expired",
        ),
        (
            "--tls-cert other/admin.crt --tls-ca certs/ca.crt".into(),
            "caller's certificate was refused: it was not issued by a trusted CA",
        ),
        ("--tls-ca other/ca.crt".into(), "node's certificate was not issued by a trusted CA"),
        (
            format!("--endpoints {}", present(&fleet, "expired-ringwood-node")),
            "node's certificate expired on 2021-03-04",
        ),
        (
            format!("--endpoints {}", present(&fleet, "n2")),
            "not valid for the name 127.0.0.1 (it names h)",
        ),
        (format!("--endpoints {}", present(&fleet, "admin")), "wrong extendedKeyUsage"),
    ] {
        fleet.fails(8, &format!("status {args}"), cause);
    }
    await_log(&fleet, "n1", "caller's certificate expired on 2021-03-04");
    fleet.tls = None;
    fleet.fails(8, "status", "plaintext was sent to a port that requires TLS");

    fleet.kill("n1");
    for (args, cause) in [
        ("certs/expired-ringwood-node.crt", "expired on 2021-03-04"),
        ("other/n1.crt --tls-ca certs/ca.crt", "not issued by a trusted CA"),
        ("certs/n2.crt", "is for node n2, not node n1"),
        ("certs/admin.crt", "is for user admin, not node n1"),
        ("certs/ca.crt", "this is a CA's certificate"),
        ("certs/n1.key", "this is a private key"),
        ("certs/n1.crt --tls-key certs/n2.key", "not the key of certs/n1.crt"),
        ("certs/n1.crt --tls-key certs/n1.crt", "this is a certificate"),
        ("certs/n1.crt --tls-ca certs/n2.crt", "not a CA's certificate"),
        ("certs/n9.crt", "certs/n9.crt: No such file"),
    ] {
        fleet.fails(5, &format!("serve n1 --tls-cert {args}"), cause);
    }
    fs::rename(fleet.dir("certs/gossip.key"), fleet.dir("moved.key")).unwrap();
    fleet.fails(5, "serve n1 --tls-cert certs/n1.crt", "needs a gossip key");
    fs::rename(fleet.dir("moved.key"), fleet.dir("certs/gossip.key")).unwrap();
    fleet.fails(5, "cert init", "exists already");
    fleet.fails(5, "cert issue --user admin", "add --force");
    fleet.fails(5, "cert issue --user ca --force", "use another name");
    for name in ["ca.key", "gossip.key", "admin.key"] {
        assert_eq!(
            fs::metadata(fleet.dir("other").join(name)).unwrap().permissions().mode() & 0o77,
            0
        );
    }

    fleet.tls = Some("admin".into());
    super::turn_tls_off(&mut fleet, "n1");
    fleet.fails(8, "status", "does not use TLS");
}

#[test]
fn a_running_node_changes_its_ca_and_survives_broken_files() {
    let fleet = secure_fleet(1, "--logs a", "");
    let read = |name| fs::read_to_string(fleet.dir(name)).unwrap();
    let key = read("certs/n1.key");
    fs::write(fleet.dir("certs/n1.key"), &key[..key.len() / 2]).unwrap();
    await_log(&fleet, "n1", "keeping the previous TLS files: certs/n1.key");
    fleet.feed("append a", "old\n");

    fs::rename(fleet.dir("certs"), fleet.dir("old")).unwrap();
    fleet.run("cert init");
    issue_node(&fleet, "n1");
    fleet.await_health();
    await_log(&fleet, "n1", "reloaded the TLS files");
    fleet.fails(
        8,
        "status --tls-cert old/admin.crt --tls-ca certs/ca.crt",
        "not issued by a trusted CA",
    );
    fleet.run("log create b");
    assert_eq!(fleet.run("read a"), "old\n");

    let shown =
        log_of(&fleet, "n1") + &fleet.run("status -o json") + &fleet.run("gossip members -o json");
    for secret in [key, read("certs/n1.key"), read("old/gossip.key")] {
        assert!(secret.lines().all(|line| !shown.contains(line)));
    }
}

#[test]
fn files_from_openssl_work() {
    if command("openssl", "version").output().is_err() {
        return skip("needs openssl");
    }
    let mut fleet = Fleet::init(1, "--logs a");
    let script = r#"set -e
        openssl req -x509 -newkey rsa:2048 -nodes -keyout root.key -out root.pem -subj /CN=root
        sign() {
            openssl req -new -key $1.key -subj "$2" |
                openssl x509 -req -CA $3.pem -CAkey $3.key -CAcreateserial -extfile <(echo "$4") -text >$1.pem
        }
        openssl genpkey -algorithm ed25519 -out middle.key
        sign middle /CN=middle root basicConstraints=CA:TRUE
        openssl genrsa -traditional -out node.key 2048
        sign node /O=example/OU=ringwood-node/CN=n1 middle subjectAltName=IP:${0%:*}
        cat middle.pem >>node.pem
        openssl ecparam -name prime256v1 -genkey -out user.key
        sign user /CN=admin root extendedKeyUsage=clientAuth
        openssl pkey -in user.key -aes128 -passout pass:secret -out locked.key
        cat node.key node.pem >both.pem
        cat user.pem user.key >user-both.pem
        cat user.pem locked.key >locked-both.pem
        openssl rand -hex 32 >gossip.key"#;
    succeed(
        command("bash", "-c").args([script, &fleet.addresses["n1"]]).current_dir(fleet.dir("")),
        "",
    );
    serve(&mut fleet, "n1", "--tls-cert node.pem --tls-ca root.pem");
    let user = "--tls-cert user.pem --tls-ca root.pem";
    fleet.feed(&format!("{user} append a"), "hello\n");
    assert_eq!(fleet.run(&format!("{user} read a")), "hello\n");
    fleet.fails(5, &format!("{user} --tls-key locked.key status"), "has a passphrase");

    serve(&mut fleet, "n1", "--tls-cert both.pem --tls-ca root.pem");
    let read = |file| format!("--tls-cert {file} --tls-ca root.pem read a");
    assert_eq!(fleet.run(&read("user-both.pem")), "hello\n");
    fleet.fails(5, &read("locked-both.pem"), "has a passphrase");
}

#[test]
fn a_common_name_cannot_pose_as_a_subject_or_as_the_user_of_a_token() {
    use rcgen::DnType::{CommonName, OrganizationName, OrganizationalUnitName};
    let key = KeyPair::generate().unwrap();
    for (name, organisation, user) in [
        (Some("alice"), Some("shop"), "alice"),
        (Some("a=b"), Some("shop"), "a=b"),
        (Some("CN=alice,O=shop"), None, "CN=alice,O=shop"),
        (Some("CN=bob"), Some("other"), r"CN=CN\=bob,O=other"),
        (Some("oauth:app"), Some("other"), "CN=oauth:app,O=other"),
        (None, Some("shop"), "OU=unit,O=shop"),
    ] {
        let (mut params, mut subject) =
            (CertificateParams::default(), rcgen::DistinguishedName::new());
        organisation.inspect(|it| subject.push(OrganizationName, *it));
        match name {
            Some(name) => subject.push(CommonName, name),
            None => subject.push(OrganizationalUnitName, "unit"),
        }
        params.distinguished_name = subject;
        let holder = ringwood_net::security::holder(params.self_signed(&key).unwrap().der());
        assert_eq!(holder.unwrap().0, ringwood_net::security::Principal::User(user.into()));
    }
}

#[test]
fn names_in_every_string_type_are_read_as_java_reads_them() {
    use rcgen::DnValue::{BmpString, TeletexString, UniversalString};
    use ringwood_net::security::{Principal, distinguished_name, holder};
    let universal = UniversalString("é".try_into().unwrap());
    for (name, user, subject) in [
        (TeletexString("a_b".try_into().unwrap()), "a_b", "CN=a_b"),
        (BmpString("日,é".try_into().unwrap()), "日,é", r"CN=日\,é"),
        (universal, "é", "CN=#1c04000000e9"),
    ] {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        let signed = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let der = signed.der();
        assert_eq!(holder(der).unwrap().0, Principal::User(user.into()));
        assert_eq!(distinguished_name(der).unwrap(), subject);
    }
}

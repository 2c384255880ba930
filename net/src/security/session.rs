//! One TLS connection, without I/O: its owner moves the ciphertext.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{BufRead, IoSlice, Write};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use ringwood_core::catalog::access::{CertificateId, Principal};
use ringwood_core::client::LinkFault;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConnection, Connection, ServerConnection};

use super::{certificate, explain};
use crate::threading::lock;

/// The state of one connection.
pub struct Session {
    connection: Box<Connection>,
    /// Cleared once the server's certificate meets it.
    expected: Option<Expected>,
    /// The server's certificate, once a client has checked it.
    pub(crate) server: Option<CertificateId>,
    has_failed: bool,
}

/// The revoked certificates that a node knows of.
pub(super) type Revoked = Arc<BTreeSet<CertificateId>>;

/// What a node requires of the certificate of a node that it calls.
pub(super) struct Expected {
    pub(super) principal: Option<Principal>,
    pub(super) revoked: Arc<Mutex<Revoked>>,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Session(..)")
    }
}

impl Session {
    pub(super) fn client(connection: ClientConnection, expected: Option<Expected>) -> Self {
        Self::new(connection.into(), expected)
    }

    pub(super) fn server(connection: ServerConnection) -> Self {
        Self::new(connection.into(), None)
    }

    fn new(mut connection: Connection, expected: Option<Expected>) -> Self {
        // Callers bound what they pass to `encrypt`.
        connection.set_buffer_limit(None);
        Self { connection: Box::new(connection), expected, server: None, has_failed: false }
    }

    /// Whether the handshake is complete, and the remote end is the expected one.
    pub(crate) fn is_established(&self) -> bool {
        !self.connection.is_handshaking() && self.expected.is_none() && !self.has_failed
    }

    pub(super) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    /// Takes received bytes, and passes their plaintext to `sink`.
    ///
    /// # Errors
    /// Returns the cause of a failure once. Later input is ignored.
    pub fn decrypt(&mut self, mut bytes: &[u8], mut sink: impl FnMut(&[u8])) -> Result<(), String> {
        while !self.has_failed {
            self.process().inspect_err(|_| self.has_failed = true)?;
            let mut reader = self.connection.reader();
            while let Ok(plaintext @ [_, ..]) = reader.fill_buf() {
                let size = plaintext.len();
                sink(plaintext);
                reader.consume(size);
            }
            if bytes.is_empty() {
                break;
            }
            match self.connection.read_tls(&mut bytes) {
                // The remote end has announced the end of the stream.
                Ok(0) => break,
                Ok(_) => {}
                Err(error) => {
                    self.has_failed = true;
                    return Err(format!("{}{error}", LinkFault::TLS_PREFIX));
                }
            }
        }
        Ok(())
    }

    fn process(&mut self) -> Result<(), String> {
        let processed = self.connection.process_new_packets();
        processed.map_err(|error| explain::failure(&error, "the caller's", "the node's"))?;
        if self.connection.is_handshaking() {
            return Ok(());
        }
        let Some(expected) = self.expected.take() else {
            return Ok(());
        };
        let leaf = self.peer_certificates().first();
        let (found, certificate) = certificate::holder(leaf.map_or(&[], |it| it))?;
        self.server = Some(certificate.id);
        let cause = match expected.principal {
            Some(expected) if found != expected => {
                format!("the certificate at its address is for {found}, not {expected}")
            }
            _ if lock(&expected.revoked).contains(&certificate.id) => {
                format!("{found} is not trusted: its {}", certificate.id.refusal())
            }
            _ => return Ok(()),
        };
        Err(format!("{}{cause}", LinkFault::TLS_PREFIX))
    }

    /// Returns the bytes to send: pending handshake messages, then this plaintext. During the
    /// handshake, plaintext is kept for a later call.
    pub fn encrypt(&mut self, plaintext: &[Bytes]) -> Bytes {
        if !plaintext.is_empty() {
            let slices: Vec<_> = plaintext.iter().map(|it| IoSlice::new(it)).collect();
            let taken = self.connection.writer().write_vectored(&slices);
            taken.expect("the buffer has no limit");
        }
        // Each record of up to 16 KiB grows by at most 29 bytes.
        let size: usize = plaintext.iter().map(Bytes::len).sum();
        let mut ciphertext = Vec::with_capacity(size + size / 512 + 32);
        while self.connection.wants_write() {
            self.connection.write_tls(&mut ciphertext).expect("writing to memory does not fail");
        }
        ciphertext.into()
    }
}

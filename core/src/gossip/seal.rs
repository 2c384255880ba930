//! The outer layer of a packet: cluster, nonce, and an XChaCha20-Poly1305 tag or a checksum.
//!
//! A nonce is 128 random bits, drawn at each start, and a packet counter. Nothing on disk goes into
//! it, so a crash, a restored backup or a copied directory cannot repeat one.

use std::fmt;

use chacha20poly1305::{AeadInOut, KeyInit, XChaCha20Poly1305};

use super::Rejection;
use crate::frame::sum::crc32c;
use crate::id::ClusterId;

/// Fits the minimum IPv6 MTU, so packets are never fragmented.
pub const PACKET_SIZE_MAX: usize = 1_232;

const MAGIC: [u8; 4] = *b"RWG1";
const SEALED_AT: usize = 4;
const NONCE_AT: usize = 13;
const HEADER_SIZE: usize = NONCE_AT + 24;
const TAG_SIZE: usize = 16;

pub(super) const BODY_SIZE_MAX: usize = PACKET_SIZE_MAX - HEADER_SIZE - TAG_SIZE;

/// The secret that all members share.
#[derive(Clone)]
pub struct Key(pub [u8; 32]);

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

impl Key {
    fn cipher(&self) -> XChaCha20Poly1305 {
        XChaCha20Poly1305::new(&self.0.into())
    }
}

#[derive(Debug)]
pub(super) struct Sealer {
    cluster: [u8; 8],
    key: Option<Key>,
    entropy: u128,
    counter: u64,
}

fn nonce(packet: &[u8]) -> [u8; 24] {
    std::array::from_fn(|at| packet[NONCE_AT + at])
}

impl Sealer {
    pub(super) fn new(cluster: ClusterId, key: Option<Key>, entropy: u128) -> Self {
        Self { cluster: (cluster.0 as u64).to_le_bytes(), key, entropy, counter: 0 }
    }

    pub(super) fn seal(&mut self, body: &[u8]) -> Vec<u8> {
        self.counter += 1;
        let mut packet = Vec::with_capacity(HEADER_SIZE + body.len() + TAG_SIZE);
        packet.extend(MAGIC);
        packet.push(self.key.is_some().into());
        packet.extend(self.cluster);
        packet.extend(self.entropy.to_le_bytes());
        packet.extend(self.counter.to_le_bytes());
        packet.extend(body);
        if let Some(key) = &self.key {
            let (header, body) = packet.split_at_mut(HEADER_SIZE);
            let tag =
                key.cipher().encrypt_inout_detached(&nonce(header).into(), header, body.into());
            packet.extend(tag.expect("a packet is far below the cipher's size limit"));
        } else {
            packet.extend(crc32c(&packet).to_le_bytes());
        }
        packet
    }

    /// Returns the sender's packet counter and the body.
    pub(super) fn open(&self, packet: &[u8]) -> Result<(u64, Vec<u8>), Rejection> {
        if !(HEADER_SIZE + TAG_SIZE..=PACKET_SIZE_MAX).contains(&packet.len())
            || !packet.starts_with(&MAGIC)
        {
            return Err(Rejection::Malformed);
        }
        let (header, rest) = packet.split_at(HEADER_SIZE);
        if header[SEALED_AT + 1..NONCE_AT] != self.cluster {
            return Err(Rejection::Foreign);
        }
        let body = match (header[SEALED_AT], &self.key) {
            (1, Some(key)) => {
                let (body, tag) =
                    rest.split_last_chunk::<TAG_SIZE>().ok_or(Rejection::Malformed)?;
                let mut body = body.to_vec();
                key.cipher()
                    .decrypt_inout_detached(
                        &nonce(header).into(),
                        header,
                        (&mut body[..]).into(),
                        &(*tag).into(),
                    )
                    .map_err(|_| Rejection::WrongKey)?;
                body
            }
            (0, None) => {
                let (checked, checksum) = packet.split_at(packet.len() - 4);
                let body = &checked[HEADER_SIZE..];
                if checksum != crc32c(checked).to_le_bytes() || body.len() > BODY_SIZE_MAX {
                    return Err(Rejection::Malformed);
                }
                body.to_vec()
            }
            (0 | 1, _) => return Err(Rejection::WrongKey),
            _ => return Err(Rejection::Malformed),
        };
        let counter = header.last_chunk().ok_or(Rejection::Malformed)?;
        Ok((u64::from_le_bytes(*counter), body))
    }
}

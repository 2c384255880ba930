//! Decodes the requests about ACLs, passwords and quotas.

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;

use super::reader::Reader;

pub(super) const VERSIONS: &[(ApiKey, i16, i16)] = &[
    // Version 0 of these three only gets an error.
    (ApiKey::DescribeAcls, 0, 3),
    (ApiKey::CreateAcls, 0, 3),
    (ApiKey::DeleteAcls, 0, 3),
    (ApiKey::DescribeClientQuotas, 0, 1),
    (ApiKey::AlterClientQuotas, 0, 1),
    (ApiKey::DescribeUserScramCredentials, 0, 0),
    (ApiKey::AlterUserScramCredentials, 0, 0),
];

#[derive(Debug)]
pub(crate) enum Request {
    DescribeAcls(Binding),
    CreateAcls(Vec<Binding>),
    DeleteAcls(Vec<Binding>),
    DescribeQuotas {
        components: Vec<Component>,
        /// An entity must have no other parts.
        is_strict: bool,
    },
    AlterQuotas {
        entries: Vec<QuotaEdit>,
        is_dry_run: bool,
    },
    /// No names stand for all users.
    DescribePasswords(Vec<String>),
    AlterPasswords(Vec<PasswordEdit>),
}

/// An ACL, or a filter in which `None` matches everything.
#[derive(Debug)]
pub(crate) struct Binding {
    pub(crate) kind: i8,
    pub(crate) name: Option<String>,
    pub(crate) pattern: i8,
    pub(crate) principal: Option<String>,
    pub(crate) host: Option<String>,
    pub(crate) operation: i8,
    pub(crate) permission: i8,
}

/// A condition on one part of a quota's entity.
#[derive(Debug)]
pub(crate) struct Component {
    pub(crate) kind: String,
    pub(crate) matching: i8,
    pub(crate) name: Option<String>,
}

#[derive(Debug)]
pub(crate) struct QuotaEdit {
    /// The type and name of each part. `None` is the default.
    pub(crate) entity: Vec<(String, Option<String>)>,
    /// `None` removes the quota.
    pub(crate) values: Vec<(String, Option<f64>)>,
}

#[derive(Debug)]
pub(crate) struct PasswordEdit {
    pub(crate) user: String,
    pub(crate) mechanism: i8,
    /// `None` removes the password.
    pub(crate) salted: Option<Salted>,
}

pub(crate) struct Salted {
    pub(crate) iterations: i32,
    pub(crate) salt: Bytes,
    pub(crate) password: Bytes,
}

impl std::fmt::Debug for Salted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Salted(..)")
    }
}

pub(super) fn decode(key: ApiKey, r: &mut Reader) -> Option<Request> {
    Some(match key {
        ApiKey::DescribeAcls => Request::DescribeAcls(binding(r)?),
        ApiKey::CreateAcls => Request::CreateAcls(r.structs(binding)?),
        ApiKey::DeleteAcls => Request::DeleteAcls(r.structs(binding)?),
        ApiKey::DescribeClientQuotas => Request::DescribeQuotas {
            components: r.structs(|r| {
                Some(Component { kind: r.string()?, matching: r.i8()?, name: r.nullable_string()? })
            })?,
            is_strict: r.bool()?,
        },
        ApiKey::AlterClientQuotas => {
            Request::AlterQuotas { entries: r.structs(quota)?, is_dry_run: r.bool()? }
        }
        ApiKey::DescribeUserScramCredentials => {
            Request::DescribePasswords(r.structs(Reader::string)?)
        }
        ApiKey::AlterUserScramCredentials => {
            let mut edits = r.structs(|r| password(r, false))?;
            edits.extend(r.structs(|r| password(r, true))?);
            Request::AlterPasswords(edits)
        }
        _ => return None,
    })
}

fn binding(r: &mut Reader) -> Option<Binding> {
    Some(Binding {
        kind: r.i8()?,
        name: r.nullable_string()?,
        pattern: r.since(1, Reader::i8)?,
        principal: r.nullable_string()?,
        host: r.nullable_string()?,
        operation: r.i8()?,
        permission: r.i8()?,
    })
}

fn quota(r: &mut Reader) -> Option<QuotaEdit> {
    Some(QuotaEdit {
        entity: r.structs(|r| r.string().zip(r.nullable_string()))?,
        values: r.structs(|r| {
            let (key, bits, removes) = (r.string()?, r.i64()?, r.bool()?);
            Some((key, (!removes).then_some(f64::from_bits(bits.cast_unsigned()))))
        })?,
    })
}

fn password(r: &mut Reader, is_set: bool) -> Option<PasswordEdit> {
    Some(PasswordEdit {
        user: r.string()?,
        mechanism: r.i8()?,
        salted: match is_set {
            true => Some(Salted { iterations: r.i32()?, salt: r.bytes()?, password: r.bytes()? }),
            false => None,
        },
    })
}

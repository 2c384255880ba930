//! Users, ACLs and quotas through Kafka's protocol.

mod oracle;
mod probes;
mod users;

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest};
use ringwood_core::catalog::access::acl::{Kind, Operation};
use ringwood_testing::kafka::{Raw, text};

use super::kafka_grants::new;
use super::logins::{begin_login, end_login};

const ANY: i8 = 1;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const ALLOW: i8 = 3;
const PASSWORD: &str = "correct-horse";
/// PBKDF2-HMAC-SHA-256 of it, with the salt `salt` and 4,096 iterations.
const SALTED: [u128; 2] =
    [0x130c_7360_c095_eb77_ecdd_cc17_1e9c_e566, 0x2354_8d11_943b_4adc_c726_c0a2_7e2e_e07d];

pub(crate) fn acl(user: &str, operation: Operation, kind: Kind, name: &str) -> AclCreation {
    AclCreation::default()
        .with_principal(text(&format!("User:{user}")))
        .with_operation(operation as i8)
        .with_resource_type(kind as i8)
        .with_resource_name(text(name))
        .with_resource_pattern_type(LITERAL)
        .with_host(text("*"))
        .with_permission_type(ALLOW)
}

/// Returns the error codes.
pub(crate) fn create(raw: &mut Raw, acls: &[AclCreation]) -> Vec<i16> {
    let response = raw.call(3, &new!(CreateAclsRequest, creations: acls.into()));
    response.results.iter().map(|it| it.error_code).collect()
}

/// Deletes the ACLs of a principal, or all.
fn deletion(principal: Option<&str>) -> DeleteAclsRequest {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(principal.map(text))
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    new!(DeleteAclsRequest, filters: vec![filter])
}

fn password(user: &str) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(1)
        .with_iterations(4096)
        .with_salt("salt".into())
        .with_salted_password(SALTED.map(u128::to_be_bytes).concat().into())
}

/// `entity` is such as `user=bob client-id`, where a part without a name is the default.
pub(super) fn quota(entity: &str, key: &str, value: f64) -> EntryData {
    let parts = entity.split_whitespace().map(|part| {
        let mut words = part.split('=').map(text);
        new!(EntityData, entity_type: words.next().unwrap(), entity_name: words.next())
    });
    new!(EntryData, entity: parts.collect(), ops: vec![new!(OpData, key: text(key), value: value)])
}

fn log_in(mut raw: Raw, user: &str) -> Option<Raw> {
    begin_login(&mut raw, "PLAIN", format!("\0{user}\0{PASSWORD}"));
    (end_login(&mut raw)?.error_code == 0).then_some(raw)
}

//! Kafka's settings for tiered storage.

use std::time::Duration;

use ringwood_core::topology::Tiering;
use ringwood_net::client::admin::LogOptions;

use super::{RETENTION_BYTES, RETENTION_MS, Settings, number, policy, reconcile_number};
use crate::wire::{Code, Error};

pub(super) const ENABLE: &str = "remote.storage.enable";
pub(super) const COPY_DISABLE: &str = "remote.log.copy.disable";
pub(super) const LOCAL_BYTES: &str = "local.retention.bytes";
pub(super) const LOCAL_MS: &str = "local.retention.ms";

fn is_true(settings: &Settings, name: &str) -> bool {
    settings.get(name).is_some_and(|it| it == "true")
}

fn is_on(settings: &Settings) -> bool {
    is_true(settings, ENABLE) && !is_true(settings, COPY_DISABLE)
}

/// `may_tier` says that the cluster has an archive, or that the topic is tiered already.
pub(crate) fn check(settings: &Settings, may_tier: bool) -> Result<(), Error> {
    let exceeds = |(local, total): &(&str, &str)| {
        number(settings, total).is_some_and(|max| number(settings, local) > Some(max))
    };
    let cause = match [(LOCAL_BYTES, RETENTION_BYTES), (LOCAL_MS, RETENTION_MS)]
        .into_iter()
        .find(exceeds)
    {
        _ if !is_enabled(settings) => return Ok(()),
        _ if !may_tier => format!(
            "{ENABLE} needs an archive; set one with 'ringwood cluster set --archive LOCATION'"
        ),
        _ if policy(settings).0 => format!("{ENABLE} is not possible for a compacted topic"),
        Some((local, total)) => format!("{local} exceeds {total}"),
        None => return Ok(()),
    };
    Err(Error::new(Code::InvalidConfig, cause))
}

pub(crate) fn is_enabled(settings: &Settings) -> bool {
    is_true(settings, ENABLE)
}

/// Corrects stored settings where `log alter` has changed the log.
pub(super) fn reconcile(settings: &mut Settings, log: Tiering) {
    if is_on(settings) != log.is_on() {
        settings.insert(ENABLE.into(), log.is_on().to_string());
        settings.remove(COPY_DISABLE);
    }
    if log.is_on() {
        reconcile_number(settings, LOCAL_BYTES, log.local_bytes, 1);
        reconcile_number(settings, LOCAL_MS, log.local_seconds, 1000);
    }
}

/// The local limits are only stored while tiering is off.
pub(super) fn log_options(options: LogOptions, old: &Settings, new: &Settings) -> LogOptions {
    let of = |it| is_on(it).then(|| (number(it, LOCAL_BYTES), number(it, LOCAL_MS)));
    match of(new) {
        limits if limits == of(old) => options,
        Some((bytes, millis)) => options
            .tier(true)
            .retain_local_size(bytes)
            .retain_locally_for(millis.map(Duration::from_millis)),
        None => options.tier(false),
    }
}

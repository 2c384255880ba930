//! A topic's copy of the defaults that the cluster had when the topic was created.
//!
//! The copy is stored among the topic's settings, under the names of the broker's settings. So a later change to
//! the cluster's defaults leaves the topic alone, a setting that is reset returns to the copy, and a tool reads
//! back only the settings that it has declared.

use ringwood_core::topology::{TopicDefault, TopicDefaults};

use super::{MESSAGE_BYTES, RETENTION_BYTES, RETENTION_MS, Settings};

/// The topic settings that can have such a default.
const COPIED: [(&str, TopicDefault); 3] = [
    (MESSAGE_BYTES, TopicDefault::MessageBytes),
    (RETENTION_BYTES, TopicDefault::RetentionBytes),
    (RETENTION_MS, TopicDefault::RetentionMs),
];

/// The settings of a new topic, before its creator's.
pub(crate) fn copy(defaults: TopicDefaults) -> Settings {
    let values = COPIED.iter().filter_map(|(_, it)| Some((it.name(), defaults.get(*it)?)));
    values.map(|(name, value)| (name.to_owned(), value.to_string())).collect()
}

/// The settings of a topic once all of its own are reset.
pub(crate) fn only(settings: &Settings) -> Settings {
    let mut settings = settings.clone();
    settings.retain(|name, _| TopicDefault::named(name).is_some());
    settings
}

/// The topic's own value of a setting, or else its copy of the default.
pub(crate) fn value<'a>(settings: &'a Settings, name: &str) -> Option<&'a String> {
    settings.get(name).or_else(|| copied(settings, name))
}

/// The topic's copy of a setting's default.
pub(crate) fn copied<'a>(settings: &'a Settings, name: &str) -> Option<&'a String> {
    let (_, default) = COPIED.iter().find(|(copied, _)| *copied == name)?;
    settings.get(default.name())
}

/// The settings that apply, all under the names of topic settings.
#[must_use]
pub fn in_effect(settings: &Settings) -> Settings {
    let mut settings = settings.clone();
    for (name, default) in COPIED {
        if let Some(value) = settings.remove(default.name()) {
            settings.entry(name.to_owned()).or_insert(value);
        }
    }
    settings
}

//! Reads the values and the metadata of a file, without decrypting them.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::Error;

/// The keys of the metadata for other kinds of keys, with their names.
const OTHER_KEYS: [(&str, &str); 7] = [
    ("azure_kv", "Azure Key Vault"),
    ("gcp_kms", "GCP KMS"),
    ("hc_vault", "HashiCorp Vault"),
    ("hckms", "Huawei Cloud KMS"),
    ("key_groups", "several key groups"),
    ("kms", "AWS KMS"),
    ("pgp", "PGP"),
];

pub enum Item {
    Comment(String),
    Value { key: String, text: String },
}

#[derive(Default)]
pub struct Document {
    /// The only value is the whole content.
    pub is_binary: bool,
    pub items: Vec<Item>,
    /// The encrypted data key for each age recipient.
    pub recipients: BTreeMap<String, String>,
    pub other_keys: Vec<&'static str>,
    pub mac: String,
    /// The time of the last change, which the MAC's encryption covers.
    pub modified: String,
    pub has_mac_of_encrypted_only: bool,
}

impl Document {
    pub fn parse(text: &str) -> Result<Self, Error> {
        match text.trim_start().starts_with('{') {
            true => Self::of_binary(&serde_json::from_str(text).map_err(|_| Error::Damaged("it is not valid JSON"))?),
            false if text.lines().any(|line| line.starts_with("sops_mac=")) => Self::of_dotenv(text),
            false => Err(Error::Structured),
        }
    }

    fn of_binary(json: &Value) -> Result<Self, Error> {
        let has_only_data = json.as_object().is_some_and(|keys| keys.len() == 2);
        let data = json["data"].as_str().filter(|_| has_only_data).ok_or(Error::Structured)?;
        let (sops, text) = (&json["sops"], |value: &Value| value.as_str().unwrap_or_default().to_owned());
        let list = |key: &str| sops[key].as_array().map(Vec::as_slice).unwrap_or_default();
        Ok(Self {
            is_binary: true,
            items: vec![Item::Value { key: "data".into(), text: data.into() }],
            recipients: list("age").iter().map(|own| (text(&own["recipient"]), text(&own["enc"]))).collect(),
            other_keys: other_keys(|key| !list(key).is_empty()),
            mac: text(&sops["mac"]),
            modified: text(&sops["lastmodified"]),
            has_mac_of_encrypted_only: sops["mac_only_encrypted"] == true,
        })
    }

    fn of_dotenv(text: &str) -> Result<Self, Error> {
        let (mut items, mut sops) = (Vec::new(), BTreeMap::new());
        for line in text.lines().filter(|line| !line.is_empty()) {
            if let Some(comment) = line.strip_prefix('#') {
                items.push(Item::Comment(comment.into()));
                continue;
            }
            let (key, value) = line.split_once('=').ok_or(Error::Damaged("a line is not KEY=VALUE"))?;
            let text = value.replace("\\n", "\n");
            match key.strip_prefix("sops_") {
                Some(name) => drop(sops.insert(name, text)),
                None => items.push(Item::Value { key: key.into(), text }),
            }
        }
        let text = |key: &str| sops.get(key).cloned().unwrap_or_default();
        let recipients = sops.iter().filter_map(|(key, recipient)| {
            let number = key.strip_prefix("age__list_")?.strip_suffix("__map_recipient")?;
            Some((recipient.clone(), text(&format!("age__list_{number}__map_enc"))))
        });
        Ok(Self {
            is_binary: false,
            items,
            recipients: recipients.collect(),
            other_keys: other_keys(|kind| sops.keys().any(|key| key.split("__").next() == Some(kind))),
            mac: text("mac"),
            modified: text("lastmodified"),
            has_mac_of_encrypted_only: text("mac_only_encrypted") == "true",
        })
    }
}

fn other_keys(is_used: impl Fn(&str) -> bool) -> Vec<&'static str> {
    OTHER_KEYS.into_iter().filter(|(key, _)| is_used(key)).map(|(_, name)| name).collect()
}

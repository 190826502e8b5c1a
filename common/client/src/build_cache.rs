//! The options of `--cache-from` and `--cache-to`, which mean the same for every client.

use std::collections::BTreeMap;

use rswarm_api::pb;
use rswarm_api::pb::build_cache_location::{Folder, Location};

type Options = BTreeMap<String, String>;

/// Adds a `--cache-from` of this type to a request. Returns warnings about what has no effect.
///
/// # Errors
/// Names an option that is missing.
pub fn add_cache_import(request: &mut pb::BuildRequest, kind: &str, options: &Options) -> Result<Vec<String>, String> {
    let (location, known): (_, &[&str]) = match kind {
        "registry" => (Location::Image(needed(kind, options, "ref")?), &["ref"]),
        "local" => {
            let digest = options.get("digest").cloned().unwrap_or_default();
            (Location::Folder(Folder { name: needed(kind, options, "src")?, digest }), &["src", "digest", "tag"])
        }
        _ => return Ok(vec![format!("--cache-from type={kind} is not supported, and is ignored")]),
    };
    let import = pb::BuildCacheLocation { location: Some(location), ..Default::default() };
    if !request.cache_imports.contains(&import) {
        if let Some(Location::Image(image)) = &import.location {
            request.cache_from.push(image.clone());
        }
        request.cache_imports.push(import);
    }
    // Jobs often give both flags the same options.
    let others = options.iter().filter(|(key, _)| !known.contains(&key.as_str()) && *key != "mode");
    Ok(ignored("--cache-from", others))
}

/// Adds a `--cache-to` of this type to a request. Returns warnings about what has no effect.
///
/// # Errors
/// Names a type that is not supported, or an option that is missing or not valid.
pub fn add_cache_export(request: &mut pb::BuildRequest, kind: &str, options: &Options) -> Result<Vec<String>, String> {
    let has_all_stages = match options.get("mode").map(String::as_str) {
        None | Some("min") => false,
        Some("max") => true,
        Some(other) => return Err(format!("mode is \"{other}\"; must be min or max")),
    };
    let ignores_errors = match options.get("ignore-error").map(|value| value.to_lowercase()).as_deref() {
        None | Some("false" | "0") => false,
        Some("true" | "1") => true,
        Some(other) => return Err(format!("ignore-error is \"{other}\"; must be true or false")),
    };
    let (location, known): (_, &[&str]) = match kind {
        "registry" => (Some(Location::Image(needed(kind, options, "ref")?)), &["ref", "mode"]),
        "local" => {
            let folder = Folder { name: needed(kind, options, "dest")?, digest: String::new() };
            (Some(Location::Folder(folder)), &["dest", "tag", "mode"])
        }
        // An image has only the layers of its own stage.
        "inline" => (None, if has_all_stages { &[] } else { &["mode"] }),
        _ if ignores_errors => return Ok(vec![format!("--cache-to type={kind} is not supported, and is ignored")]),
        _ => return Err(format!("type={kind} is not supported; must be registry, local or inline")),
    };
    match location {
        Some(_) => request.cache_exports.push(pb::BuildCacheLocation { location, has_all_stages, ignores_errors }),
        None => request.has_inline_cache = true,
    }
    let others = options.iter().filter(|(key, _)| !known.contains(&key.as_str()) && *key != "ignore-error");
    Ok(ignored("--cache-to", others))
}

fn needed(kind: &str, options: &Options, key: &str) -> Result<String, String> {
    options.get(key).filter(|value| !value.is_empty()).cloned().ok_or_else(|| format!("type={kind} needs {key}"))
}

/// Returns a warning for each option, unless it asks for what rswarm does anyway.
fn ignored<'a>(flag: &str, options: impl Iterator<Item = (&'a String, &'a String)>) -> Vec<String> {
    let usual = ["compression=gzip", "image-manifest=true", "oci-mediatypes=true"];
    let options = options.map(|(key, value)| format!("{key}={value}")).filter(|option| !usual.contains(&&**option));
    options.map(|option| format!("the option {option} of {flag} is not supported, and is ignored")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> Options {
        text.split(',').filter_map(|pair| pair.split_once('=')).map(|(key, value)| (key.into(), value.into())).collect()
    }

    #[test]
    fn every_option_is_used_refused_or_named_in_a_warning() {
        let mut request = pb::BuildRequest::default();
        let mut export = |kind, text| add_cache_export(&mut request, kind, &options(text)).map(|all| all.join("; "));
        assert_eq!(export("registry", "ref=a,mode=max,image-manifest=true,ignore-error=true").unwrap(), "");
        assert!(export("local", "dest=b,compression=zstd").unwrap().contains("compression=zstd"));
        assert!(export("inline", "mode=max").unwrap().contains("mode=max"));
        assert!(export("gha", "ignore-error=true").unwrap().contains("type=gha"));
        for (kind, text, words) in
            [("gha", "", "type=gha"), ("local", "src=b", "needs dest"), ("registry", "ref=a,mode=all", "min or max")]
        {
            assert!(export(kind, text).unwrap_err().contains(words), "{kind} {text}");
        }
        let flags = request.cache_exports.iter().map(|export| (export.has_all_stages, export.ignores_errors));
        assert_eq!(flags.collect::<Vec<_>>(), [(true, true), (false, false)]);
        assert!(request.has_inline_cache);

        let mut import = |kind, text| add_cache_import(&mut request, kind, &options(text)).map(|all| all.join("; "));
        assert_eq!([import("registry", "ref=a").unwrap(), import("registry", "ref=a,mode=max").unwrap()], ["", ""]);
        assert!(import("s3", "bucket=a").unwrap().contains("type=s3"));
        assert!(import("local", "dest=b").unwrap_err().contains("needs src"));
        assert_eq!((request.cache_imports.len(), request.cache_from), (1, vec!["a".to_owned()]));
    }
}

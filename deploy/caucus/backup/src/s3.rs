//! The S3 client, configured from environment variables.
//!
//! `object_store` panics on a value that is not valid in a header or a URL, so these values are checked here first.

use std::net::{Ipv4Addr, Ipv6Addr};

use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting};

/// Returns a builder with the `AWS_*` variables applied. An error names a variable and never contains its value.
pub(crate) fn builder(
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new();
    for (name, value) in variables {
        let setting = name.to_ascii_lowercase().parse::<Setting>().ok();
        let Some(setting) = setting.filter(|_| name.starts_with("AWS_")) else {
            continue;
        };
        // A secret that was created with `echo` ends with a newline.
        let value = value.trim();
        check(&setting, value).map_err(|why| format!("{name} {why}"))?;
        if !value.is_empty() {
            builder = builder.with_config(setting, value);
        }
    }
    let value = |setting| builder.get_config_value(&setting).unwrap_or_default();
    let endpoint = builder.get_config_value(&Setting::S3Endpoint);
    let endpoint = endpoint.unwrap_or_else(|| value(Setting::Endpoint));
    let allows_http = value(Setting::Client(ClientConfigKey::AllowHttp)).to_ascii_lowercase();
    let allows_http = ["1", "true", "on", "yes", "y"].contains(&&*allows_http);
    if endpoint.to_ascii_lowercase().starts_with("http://") && !allows_http {
        return Err("an AWS_ENDPOINT with http:// requires AWS_ALLOW_HTTP=true".to_owned());
    }
    // Without an endpoint, the region is part of a host name.
    if endpoint.is_empty() && !value(Setting::Region).chars().all(is_host_character) {
        return Err("AWS_REGION is not a region name such as us-east-1".to_owned());
    }
    Ok(builder)
}

fn check(setting: &Setting, value: &str) -> Result<(), &'static str> {
    match setting {
        Setting::AccessKeyId | Setting::SecretAccessKey if value.is_empty() => Err("is empty"),
        Setting::SecretAccessKey if value.chars().any(char::is_control) => {
            Err("contains a line break or another control character")
        }
        Setting::AccessKeyId | Setting::Token | Setting::Region | Setting::DefaultRegion
            if value.chars().any(|c| !c.is_ascii() || c.is_ascii_control()) =>
        {
            Err("contains a line break or another character that is not printable ASCII")
        }
        Setting::Endpoint | Setting::S3Endpoint if !is_endpoint(value) => {
            Err("is not a URL of the form https://HOST[:PORT] or http://HOST[:PORT]")
        }
        _ => Ok(()),
    }
}

fn is_endpoint(url: &str) -> bool {
    let url = url.to_ascii_lowercase();
    let Some(("http" | "https", rest)) = url.split_once("://") else {
        return false;
    };
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if !port.starts_with('+') && port.parse::<u16>().is_ok() => host,
        _ => authority,
    };
    let is_path = |c: char| is_host_character(c) || "/~%:@=+,".contains(c);
    is_host(host) && path.chars().all(is_path)
}

fn is_host(host: &str) -> bool {
    if let Some(address) = host.strip_prefix('[') {
        let address = address.strip_suffix(']');
        return address.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
    }
    let last = host.trim_end_matches('.').rsplit('.').next();
    match last.unwrap_or_default().bytes().all(|b| b.is_ascii_digit()) {
        true => host.parse::<Ipv4Addr>().is_ok(),
        false => host.chars().all(is_host_character),
    }
}

fn is_host_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-._".contains(c)
}

//! Configures the S3 client from a URL and the `AWS_*` variables.

use std::sync::Arc;

use object_store::ObjectStore;

use crate::error::BackupError;

/// Two clients for one destination. Each gives up a request that makes no progress, however long the whole takes.
#[derive(Clone, Debug)]
pub(super) struct Clients {
    /// For requests that send little.
    pub(super) general: Arc<dyn ObjectStore>,
    /// For those that send a file. A timeout for reading would also run while it is being sent.
    pub(super) uploads: Arc<dyn ObjectStore>,
}

/// Opens `BUCKET/PREFIX`, without making a request.
#[cfg(feature = "s3")]
pub(super) fn open(location: &str) -> Result<Clients, BackupError> {
    use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
    use object_store::path::Path as Location;
    use object_store::prefix::PrefixStore;
    use object_store::{ClientConfigKey, RetryConfig};

    use super::uploads::WatchedUploads;
    use crate::{redacted::redacted, s3_settings};

    /// The longest silence of a server that is expected to send.
    const READ_TIMEOUT: &str = "30s";
    /// The last resort, and enough for two parts and a large segment at 200 kbit/s.
    const TOTAL_TIMEOUT: &str = "20m";

    let invalid = |reason: String| {
        let hint = "name s3://BUCKET/PREFIX, and check the AWS_* variables";
        BackupError::usage(format!("{}: {reason}", redacted(&format!("s3://{location}"))), hint)
    };
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    if bucket.is_empty() || !bucket.chars().all(is_allowed) {
        return Err(invalid("the bucket name is invalid".to_owned()));
    }
    let prefix = Location::parse(prefix).map_err(|error| invalid(error.to_string()))?;
    let settings = checked_settings()?;
    let configured = |without: Option<&str>| {
        let used = settings.iter().filter(|(name, ..)| Some(*name) != without);
        used.fold(AmazonS3Builder::new(), |builder, (_name, key, value)| {
            builder.with_config(*key, *value)
        })
        .with_bucket_name(bucket)
    };
    let builder = configured(None);
    let endpoint =
        s3_settings::endpoint().filter(|(_name, url)| url.to_lowercase().starts_with("http:"));
    let is_plain = endpoint.is_some();
    if let Some((name, url)) = endpoint
        && builder
            .get_config_value(&Key::Client(ClientConfigKey::AllowHttp))
            .is_none_or(|it| it == "false")
    {
        return Err(BackupError::usage(
            format!("the S3 endpoint {} in {name} is not encrypted", redacted(url)),
            "use https://, or set AWS_ALLOW_HTTP=true on a trusted network",
        ));
    }
    // A few seconds of retries. `backup run` retries for longer, and reports that it does.
    let retry = RetryConfig { max_retries: 6, ..RetryConfig::default() };
    let builder = builder.with_retry(retry);
    let build = |builder: AmazonS3Builder| -> Result<Arc<dyn ObjectStore>, BackupError> {
        // A plain endpoint needs no CAs, but the source of its credentials may, so they are loaded if there are any.
        let built = builder.clone().build().or_else(|error| match tls_cause(&error) {
            Some(_) if is_plain => builder
                .with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "true")
                .build(),
            Some(_) | None => Err(error),
        });
        let bucket = built.map_err(|error| match tls_cause(&error) {
            Some(cause) => BackupError::usage(
                format!("the S3 client cannot set up TLS: {cause}"),
                "install the package ca-certificates, or set SSL_CERT_FILE to a bundle of CAs",
            ),
            // The error does not say which setting it is about.
            None => match settings.iter().find(|(name, ..)| configured(Some(name)).build().is_ok())
            {
                Some((name, ..)) => invalid(format!("{name}: {error}")),
                None => invalid(error.to_string()),
            },
        })?;
        Ok(Arc::new(PrefixStore::new(bucket, prefix.clone())))
    };
    if s3_settings::SETTINGS.contains_key("AWS_TIMEOUT") {
        let client = build(builder)?;
        return Ok(Clients { general: Arc::clone(&client), uploads: client });
    }
    let builder = builder.with_config(Key::Client(ClientConfigKey::Timeout), TOTAL_TIMEOUT);
    let general =
        builder.clone().with_config(Key::Client(ClientConfigKey::ReadTimeout), READ_TIMEOUT);
    Ok(Clients {
        general: build(general)?,
        uploads: build(builder.with_http_connector(WatchedUploads))?,
    })
}

/// Returns the variables that the client knows, each with its key and its value. It would put a malformed one into a request.
#[cfg(feature = "s3")]
fn checked_settings()
-> Result<Vec<(&'static str, object_store::aws::AmazonS3ConfigKey, &'static str)>, BackupError> {
    use object_store::{ClientConfigKey, aws::AmazonS3ConfigKey as Key};

    const URLS: [Key; 5] = [
        Key::Endpoint,
        Key::S3Endpoint,
        Key::StsEndpoint,
        Key::MetadataEndpoint,
        Key::ContainerCredentialsFullUri,
    ];
    const WORDS: [Key; 4] = [Key::AccessKeyId, Key::Token, Key::Region, Key::DefaultRegion];

    let is_url = |text: &str| {
        text.is_ascii()
            && text.parse::<http::Uri>().is_ok()
            && reqwest::Url::parse(text).is_ok_and(|it| ["http", "https"].contains(&it.scheme()))
    };
    let known = crate::s3_settings::SETTINGS
        .iter()
        .filter_map(|(name, value)| Some((name, name.to_lowercase().parse().ok()?, value)));
    let check = |(name, key, value): (&'static String, Key, &'static Option<String>)| {
        let problem = match value.as_deref() {
            None => "is not UTF-8",
            Some(text)
                if text.contains(char::is_control)
                    && key != Key::Client(ClientConfigKey::ProxyCaCertificate) =>
            {
                "contains a line break or another control character"
            }
            Some(text) if WORDS.contains(&key) && !text.bytes().all(|it| it.is_ascii_graphic()) => {
                "contains a space, or a character outside ASCII"
            }
            // The error of each request would show them.
            Some(text) if URLS.contains(&key) && text.contains('@') => {
                "must not contain credentials, which belong in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            }
            Some(text) if URLS.contains(&key) && !is_url(text) => "is not an https:// URL",
            Some(text) => return Ok((name.as_str(), key, text)),
        };
        Err(BackupError::usage(format!("{name} {problem}"), "correct that variable, or unset it"))
    };
    known.map(check).collect()
}

/// Finds an error of TLS among the causes. `reqwest` displays it only as "builder error".
#[cfg(feature = "s3")]
fn tls_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    error.downcast_ref().or_else(|| tls_cause(error.source()?))
}

#[cfg(not(feature = "s3"))]
pub(super) fn open(_location: &str) -> Result<Clients, BackupError> {
    Err(BackupError::usage(
        "this kvctl was built without S3 support",
        "install kv-server with its default features, or with the feature `s3`",
    ))
}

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
    use crate::redacted::redacted;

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
    let builder = AmazonS3Builder::from_env();
    let setting = |key| builder.get_config_value(&key);
    // `object_store` panics on the first request if its URL is malformed.
    let endpoint = setting(Key::S3Endpoint).or_else(|| setting(Key::Endpoint));
    let is_plain = endpoint.as_ref().is_some_and(|it| it.to_lowercase().starts_with("http:"));
    if let Some(endpoint) = endpoint {
        // The error of each request would show them.
        if endpoint.contains('@') {
            return Err(BackupError::usage(
                "the URL of the S3 endpoint must not contain credentials",
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead",
            ));
        }
        let url = reqwest::Url::parse(&endpoint).ok().filter(|_| !endpoint.contains(' '));
        let allows_http = setting(Key::Client(ClientConfigKey::AllowHttp));
        match url.as_ref().map(reqwest::Url::scheme) {
            Some("http") if allows_http.is_none_or(|it| it == "false") => {
                return Err(BackupError::usage(
                    format!("the S3 endpoint {} is not encrypted", redacted(&endpoint)),
                    "use https://, or set AWS_ALLOW_HTTP=true on a trusted network",
                ));
            }
            Some("http" | "https") => {}
            Some(_) | None => {
                return Err(invalid(format!("the endpoint {endpoint:?} is not an https:// URL")));
            }
        }
    }
    // A few seconds of retries. `backup run` retries for longer, and reports that it does.
    let retry = RetryConfig { max_retries: 6, ..RetryConfig::default() };
    let builder = builder.with_bucket_name(bucket).with_retry(retry);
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
            None => invalid(error.to_string()),
        })?;
        Ok(Arc::new(PrefixStore::new(bucket, prefix.clone())))
    };
    if std::env::var_os("AWS_TIMEOUT").is_some() {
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

/// Finds an error of TLS among the causes. `reqwest` displays it only as "builder error".
#[cfg(feature = "s3")]
fn tls_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    error.downcast_ref().or_else(|| tls_cause(error.source()?))
}

#[cfg(not(feature = "s3"))]
pub(super) fn open(_location: &str) -> Result<Clients, BackupError> {
    Err(BackupError::usage(
        "this kvctl was built without S3 support",
        "install kv-client with its default features, or with the feature `s3`",
    ))
}

//! Hides credentials that were put into a URL by mistake.

/// Returns the name of a destination or of a server without the credentials that it may contain.
pub(crate) fn redacted(name: &str) -> String {
    let is_mistyped = name.get(..3).is_some_and(|it| it.eq_ignore_ascii_case("s3:"));
    let start = name.find("://").map(|at| at + 3).or(is_mistyped.then_some(3));
    let Some((scheme, rest)) = start.map(|at| name.split_at(at)) else { return name.to_owned() };
    let authority = rest.trim_start_matches('/').split('/').next().unwrap_or_default();
    let rest = match rest.rsplit_once('@') {
        // They end at the last `@`, since a secret key may contain `/`.
        Some((_credentials, rest)) if authority.contains([':', '@']) => format!("***@{rest}"),
        Some(_) | None => rest.to_owned(),
    };
    match rest.split_once('?') {
        Some((path, _query)) => format!("{scheme}{path}?***"),
        None => format!("{scheme}{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hides_only_credentials() {
        for (name, shown) in [
            ("s3://id:top/secret@bucket/kv", "s3://***@bucket/kv"),
            ("S3:/id:secret@bucket", "S3:***@bucket"),
            ("https://token@host:9000", "https://***@host:9000"),
            ("s3://bucket/kv?secret_key=x", "s3://bucket/kv?***"),
            ("s3://bucket/ops@example", "s3://bucket/ops@example"),
            ("/srv/a:b@c?", "/srv/a:b@c?"),
        ] {
            assert_eq!(redacted(name), shown);
        }
    }
}

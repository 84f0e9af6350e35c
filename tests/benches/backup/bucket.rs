//! A read-only S3 server for a directory, which delays every response.

use std::{
    fmt::Write as _,
    fs,
    io::{self, BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    path::Path,
    thread,
    time::Duration,
};

/// As in Amazon S3.
const PAGE_KEYS: usize = 1_000;

/// Serves `root` as the bucket `bucket`, and returns the variables with which `kvctl` finds it.
pub(crate) fn serve(root: &Path, latency: Duration) -> String {
    let (listener, root) = (TcpListener::bind("127.0.0.1:0").unwrap(), root.to_owned());
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let root = root.clone();
            thread::spawn(move || respond(&stream, &root, latency));
        }
    });
    format!(
        "AWS_ENDPOINT_URL=http://{address} AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b"
    )
}

fn respond(mut stream: &TcpStream, root: &Path, latency: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    while let Some(request) = lines.next() {
        let headers = lines.by_ref().take_while(|line| !line.is_empty());
        let range = headers.filter_map(|line| requested_range(&line)).last();
        let target = request.split(' ').nth(1).unwrap_or_default().replace("%2F", "/");
        let found = match target.split_once('?') {
            Some((_bucket, query)) => Ok(list(root, query).into_bytes()),
            None => fs::read(root.join(target.trim_start_matches("/bucket/"))),
        };
        let (status, body) = match (found, range) {
            (Err(_), _) => ("404 Not Found".to_owned(), Vec::new()),
            (Ok(body), None) => ("200 OK".to_owned(), body),
            (Ok(body), Some((first, last))) => {
                let range = format!("content-range: bytes {first}-{last}/{}", body.len());
                (format!("206 Partial Content\r\n{range}"), body[first..=last].to_vec())
            }
        };
        #[expect(clippy::disallowed_methods, reason = "this is the latency")]
        thread::sleep(latency);
        let date = "last-modified: Thu, 01 Jan 2026 00:00:00 GMT";
        write!(
            stream,
            "HTTP/1.1 {status}\r\netag: 1\r\n{date}\r\ncontent-length: {}\r\n\r\n",
            body.len()
        )?;
        if request.starts_with("GET") {
            stream.write_all(&body)?;
        }
    }
    Ok(())
}

fn requested_range(header: &str) -> Option<(usize, usize)> {
    let (first, last) = header.strip_prefix("range: bytes=")?.split_once('-')?;
    first.parse().ok().zip(last.parse().ok())
}

fn list(root: &Path, query: &str) -> String {
    let parameter =
        |name: &str| query.split('&').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
    let folder = parameter("prefix").unwrap_or_default();
    let after = parameter("continuation-token").or(parameter("start-after")).unwrap_or_default();
    let files = fs::read_dir(root.join(folder)).into_iter().flatten().flatten();
    let mut keys: Vec<_> =
        files.map(|it| format!("{folder}{}", it.file_name().display())).collect();
    keys.retain(|key| key.as_str() > after);
    keys.sort_unstable();
    let mut xml = String::from("<ListBucketResult>");
    for key in keys.iter().take(PAGE_KEYS) {
        let size = fs::metadata(root.join(key)).unwrap().len();
        let date = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
        write!(xml, "<Contents><Key>{key}</Key><Size>{size}</Size>{date}</Contents>").unwrap();
    }
    if keys.len() > PAGE_KEYS {
        write!(xml, "<NextContinuationToken>{}</NextContinuationToken>", keys[PAGE_KEYS - 1])
            .unwrap();
    }
    xml + "</ListBucketResult>"
}

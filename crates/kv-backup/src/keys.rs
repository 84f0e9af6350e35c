//! [`Keys`]: encrypts and decrypts files with [age](https://age-encryption.org).

use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, Cursor, Read, Write};
use std::path::Path;
use std::sync::Arc;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, Recipient};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::BackupError;

/// The first bytes of an encrypted file.
pub(crate) const MAGIC: [u8; 4] = *b"age-";

/// The first bytes of one in the ASCII form, which `age --armor` writes.
pub(crate) const ARMORED_MAGIC: [u8; 4] = *b"----";
/// Enough for 30 post-quantum recipients, or 500 others. The time to parse a header grows with the square of its size.
const HEADER_BYTES_MAX: usize = 48 << 10;

/// Far more than a file of keys needs.
const IDENTITY_BYTES_MAX: u64 = 1 << 20;

/// The public keys that files are encrypted to, and the secret keys that decrypt them. Either list may be empty.
#[derive(Clone, Default)]
pub struct Keys {
    recipients: Arc<[Box<dyn Recipient + Send + Sync>]>,
    digest: u64,
    identities: Arc<[Box<dyn Identity + Send + Sync>]>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

impl Keys {
    /// Parses the arguments of `--encrypt-to`. An error never repeats one, since it may be a secret key.
    pub fn for_recipients(recipients: &[String]) -> Result<Self, BackupError> {
        let mut texts: Vec<&str> = recipients.iter().map(|it| it.trim()).collect();
        texts.sort_unstable();
        texts.dedup();
        let recipients = texts.iter().map(|text| parse_recipient(text)).collect::<Option<_>>();
        let recipients = recipients.ok_or_else(|| {
            let hint = "pass a public key, which starts with age1; `age-keygen -y FILE` prints it";
            BackupError::usage("--encrypt-to is not an age recipient", hint)
        })?;
        let keys =
            Self { recipients, digest: xxh3_64(texts.join(" ").as_bytes()), ..Self::default() };
        // Post-quantum recipients cannot be mixed with others.
        let empty = keys.encrypt(Vec::new()).and_then(Encrypting::finish).map_err(|error| {
            BackupError::usage(format!("--encrypt-to: {error}"), "use recipients of one kind")
        })?;
        if empty.len() > HEADER_BYTES_MAX {
            return Err(BackupError::usage(
                "--encrypt-to names too many recipients",
                "let some of them share a key",
            ));
        }
        Ok(keys)
    }

    /// Reads the files of `--identity`, which have one secret key per line.
    pub fn from_identities(files: &[impl AsRef<Path>]) -> Result<Self, BackupError> {
        let mut identities = Vec::new();
        for path in files.iter().map(AsRef::as_ref) {
            if path.to_string_lossy().contains("AGE-SECRET-KEY-") {
                let hint = "pass the name of a file that holds the key";
                return Err(BackupError::usage("--identity is a secret key, not a file", hint));
            }
            let (mut bytes, before) = (Vec::new(), identities.len());
            File::open(path)
                .and_then(|file| file.take(IDENTITY_BYTES_MAX).read_to_end(&mut bytes))
                .map_err(|error| BackupError::io(path.display().to_string(), error))?;
            let invalid = |what: &str| {
                let hint = "name the file that `age-keygen` wrote, without a passphrase; its keys start with AGE-SECRET-KEY-";
                BackupError::usage(format!("{} {what}", path.display()), hint)
            };
            let text = kv_types::units::decode_text(&bytes)
                .map_err(|_malformed| invalid("is not text"))?;
            for (number, line) in (1..).zip(text.lines().map(str::trim)) {
                if !line.is_empty() && !line.starts_with('#') {
                    let identity = parse_identity(line);
                    identities.push(identity.ok_or_else(|| {
                        invalid(&format!("line {number} is not an age identity"))
                    })?);
                }
            }
            if identities.len() == before {
                return Err(invalid("holds no identity"));
            }
        }
        Ok(Self { identities: identities.into(), ..Self::default() })
    }

    /// Returns a hash of the recipients, if there are any.
    pub(crate) fn recipients(&self) -> Option<u64> {
        (!self.recipients.is_empty()).then_some(self.digest)
    }

    pub(crate) fn has_identities(&self) -> bool {
        !self.identities.is_empty()
    }

    /// Returns a writer that encrypts to `out` if there are recipients.
    pub fn encrypt<W: Write>(&self, out: W) -> io::Result<Encrypting<W>> {
        if self.recipients.is_empty() {
            return Ok(Encrypting(Sink::Plain(out)));
        }
        let recipients = self.recipients.iter().map(|it| &**it as &dyn Recipient);
        let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
        Ok(Encrypting(Sink::Age(Box::new(encryptor.wrap_output(out)?))))
    }

    /// Starts to decrypt the file called `name`. A missing key is a usage error, so that it is never mistaken for damage.
    pub(crate) fn decrypt<R: BufRead>(
        &self,
        name: &str,
        mut file: R,
    ) -> Result<impl Read + use<R>, BackupError> {
        let header = read_header(&mut file).map_err(|error| BackupError::io(name, error))?;
        let file = Cursor::new(header.ok_or_else(|| BackupError::BadFile {
            message: format!(
                "{name} is damaged: its age header exceeds {} KiB",
                HEADER_BYTES_MAX >> 10
            ),
        })?)
        .chain(file);
        let identities = self.identities.iter().map(|it| &**it as &dyn Identity);
        Decryptor::new_buffered(file).and_then(|it| it.decrypt(identities)).map_err(|error| {
            if let DecryptError::NoMatchingKeys = error {
                return self.lacking(name);
            }
            BackupError::BadFile { message: format!("{name} is damaged: {error}") }
        })
    }

    /// Returns the error for a file that none of the identities decrypts.
    pub(crate) fn lacking(&self, name: &str) -> BackupError {
        let what =
            if self.has_identities() { "is encrypted to another key" } else { "is encrypted" };
        BackupError::usage(
            format!("{name} {what}"),
            "pass its secret key with --identity FILE; repeat the option if the key has changed",
        )
    }
}

/// Reads up to the line that ends an age header, or to the end of the file. Returns `None` if that exceeds the limit.
fn read_header(file: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let (mut file, mut header) = (file.take(HEADER_BYTES_MAX as u64 + 1), Vec::new());
    loop {
        let start = header.len();
        if file.read_until(b'\n', &mut header)? == 0 || header[start..].starts_with(b"--- ") {
            return Ok((header.len() <= HEADER_BYTES_MAX).then_some(header));
        }
    }
}

fn parse_recipient(text: &str) -> Option<Box<dyn Recipient + Send + Sync>> {
    if let Ok(recipient) = text.parse::<age::pq::Recipient>() {
        return Some(Box::new(recipient));
    }
    #[expect(deprecated, reason = "`age-keygen` creates such keys by default")]
    Some(Box::new(text.parse::<age::x25519::Recipient>().ok()?))
}

fn parse_identity(text: &str) -> Option<Box<dyn Identity + Send + Sync>> {
    match text.parse::<age::pq::Identity>() {
        Ok(identity) => Some(Box::new(identity)),
        Err(_other_kind) => Some(Box::new(text.parse::<age::x25519::Identity>().ok()?)),
    }
}

/// The result of [`Keys::encrypt`].
#[expect(missing_debug_implementations, reason = "age's writer has none")]
pub struct Encrypting<W: Write>(Sink<W>);

enum Sink<W: Write> {
    Plain(W),
    Age(Box<StreamWriter<W>>),
}

impl<W: Write> Encrypting<W> {
    /// Writes the last chunk, without which the file counts as truncated.
    pub fn finish(self) -> io::Result<W> {
        match self.0 {
            Sink::Plain(out) => Ok(out),
            Sink::Age(out) => out.finish(),
        }
    }

    fn out(&mut self) -> &mut dyn Write {
        match &mut self.0 {
            Sink::Plain(out) => out,
            Sink::Age(out) => out,
        }
    }
}

impl<W: Write> Write for Encrypting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out().flush()
    }
}

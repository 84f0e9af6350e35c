//! [`Rotation`]: replaces the CA in a directory of certificates.
//!
//! ```text
//! rotation/       the new CA; it exists for as long as the rotation lasts
//! rotation/old/   a copy of the old CA, which becomes retired-ID/ at the end
//! ```
//!
//! The files are the only state, and each step does nothing if it has been done, so a rotation survives any interruption.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rustls::pki_types::CertificateDer;

use super::{
    Authority, Certificate, TlsError,
    authority::{CA_KEY, write},
    certificate::authority_id,
    extensions::parse,
    files::{certificates, certifies, failed, parse_certificates, private_key, unusable},
};

const NEW: &str = "rotation";
const OLD: &str = "old";
const PEM_END: &str = "-----END CERTIFICATE-----";

/// A rotation that has begun.
#[derive(Debug)]
pub struct Rotation {
    directory: PathBuf,
    /// The name of the new CA in reports.
    pub new: String,
    /// The names of the old CA: first its key identifier, then its distinguished name.
    old: [String; 2],
    old_certificates: Vec<CertificateDer<'static>>,
}

fn read(file: &Path) -> Result<String, TlsError> {
    fs::read_to_string(file).map_err(failed(file))
}

/// Renames a file or a directory durably.
#[expect(clippy::disallowed_methods, reason = "the directory is synced here")]
fn rename(from: &Path, to: &Path) -> Result<(), TlsError> {
    let sync = |()| fs::File::open(to.parent().unwrap_or(to))?.sync_all();
    fs::rename(from, to).and_then(sync).map_err(failed(to))
}

/// Returns the certificates of the CA whose key is in `directory`, and its names.
fn authority_in(directory: &Path) -> Result<(Vec<CertificateDer<'static>>, [String; 2]), TlsError> {
    let (key_file, file) = (directory.join(CA_KEY), directory.join(Authority::CERTIFICATE));
    let (key, mut own) = (private_key(&key_file)?, certificates(&file)?);
    own.retain(|der| certifies(der, &*key));
    let Some(parsed) = own.first().and_then(|der| parse(der).ok()) else {
        return Err(TlsError::Mismatch { key: key_file, cert: file });
    };
    let names = [authority_id(&parsed), parsed.subject().to_string()];
    Ok((own, names))
}

impl Rotation {
    /// Creates a new CA beside the one in `directory`, unless a rotation has begun.
    ///
    /// # Errors
    /// Fails if the directory holds no CA, or on an I/O error.
    pub fn begin(directory: &Path) -> Result<(), TlsError> {
        if directory.join(NEW).exists() {
            return Ok(());
        }
        authority_in(directory)?;
        let staged = tempfile::tempdir_in(directory).map_err(failed(directory))?;
        Authority::create(staged.path())?;
        let old = staged.path().join(OLD);
        fs::create_dir(&old).map_err(failed(&old))?;
        for (name, mode) in [(CA_KEY, 0o600), (Authority::CERTIFICATE, 0o644)] {
            write(&old.join(name), &read(&directory.join(name))?, mode)?;
        }
        rename(staged.path(), &directory.join(NEW))
    }

    /// Returns the rotation in `directory`, if one has begun.
    ///
    /// # Errors
    /// Fails if its files are unusable.
    pub fn open(directory: &Path) -> Result<Option<Self>, TlsError> {
        let staged = directory.join(NEW);
        if !staged.exists() {
            return Ok(None);
        }
        let (_certificates, [new, _name]) = authority_in(&staged)?;
        let (old_certificates, old) = authority_in(&staged.join(OLD))?;
        Ok(Some(Self { directory: directory.to_owned(), new, old, old_certificates }))
    }

    /// Returns whether a report's name of a CA stands for the old one.
    #[must_use]
    pub fn is_old(&self, authority: &str) -> bool {
        self.old.iter().any(|it| it == authority)
    }

    fn staged(&self, name: &str) -> PathBuf {
        self.directory.join(NEW).join(name)
    }

    /// Returns the file of the trusted CAs.
    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.directory.join(Authority::CERTIFICATE)
    }

    /// Adds the new CA to the CA file. Returns whether it was missing.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn trust_new(&self) -> Result<bool, TlsError> {
        let (file, staged) = (self.ca_file(), self.staged(Authority::CERTIFICATE));
        let (trusted, new) = (certificates(&file)?, certificates(&staged)?);
        if new.iter().all(|it| trusted.contains(it)) {
            return Ok(false);
        }
        write(&file, &format!("{}\n{}", read(&file)?.trim_end(), read(&staged)?), 0o644)?;
        Ok(true)
    }

    /// Returns whether the new CA signs the directory's certificates.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn signs(&self) -> Result<bool, TlsError> {
        Ok(read(&self.directory.join(CA_KEY))? == read(&self.staged(CA_KEY))?)
    }

    /// Lets the new CA sign, and replaces the certificates of nodes and users that the old one has issued, except those that
    /// `skip` selects. Returns their files.
    ///
    /// # Errors
    /// Fails if a certificate is unusable, or on an I/O error.
    pub fn reissue(
        &self,
        mut skip: impl FnMut(&Certificate) -> bool,
    ) -> Result<Vec<PathBuf>, TlsError> {
        write(&self.directory.join(CA_KEY), &read(&self.staged(CA_KEY))?, 0o600)?;
        let (authority, mut issued) = (Authority::open(&self.directory)?, Vec::new());
        let entries =
            fs::read_dir(&self.directory).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        for file in entries.map_err(failed(&self.directory))?.iter().map(fs::DirEntry::path) {
            let name = file.file_name().and_then(|it| it.to_str()?.strip_suffix(".pem"));
            let Some(name) = name.filter(|it| it.starts_with("node-") || it.starts_with("user-"))
            else {
                continue;
            };
            let old = Certificate::read(&file)?;
            if self.is_old(&old.issuer) && !skip(&old) {
                if old.holder.is_none() && old.common_name.as_deref() != Some(name) {
                    return Err(unusable(&file, &"another tool has issued it: move it elsewhere"));
                }
                issued.extend(authority.issue(name, old.holder.as_ref(), &old.hosts)?);
            }
        }
        issued.sort();
        Ok(issued)
    }

    /// Returns whether the CA file still has the old CA.
    ///
    /// # Errors
    /// Fails if the file is unusable.
    pub fn trusts_old(&self) -> Result<bool, TlsError> {
        Ok(certificates(&self.ca_file())?.iter().any(|it| self.old_certificates.contains(it)))
    }

    /// Removes the old CA from the CA file, and keeps any others.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn distrust_old(&self) -> Result<(), TlsError> {
        let file = self.ca_file();
        let is_old = |block: &str| {
            let found = parse_certificates(&file, block.as_bytes()).unwrap_or_default();
            found.iter().any(|it| self.old_certificates.contains(it))
        };
        let kept: String = read(&file)?.split_inclusive(PEM_END).filter(|it| !is_old(it)).collect();
        write(&file, kept.trim_start(), 0o644)
    }

    /// Ends the rotation. Returns the directory that keeps the old CA.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn finish(self) -> Result<PathBuf, TlsError> {
        let [id, _name] = &self.old;
        let id: String = id.chars().filter(char::is_ascii_alphanumeric).take(8).collect();
        let retired = self.directory.join(format!("retired-{id}"));
        // One rename ends the rotation. The directory then only needs tidying.
        rename(&self.directory.join(NEW), &retired)?;
        for name in [CA_KEY, Authority::CERTIFICATE] {
            rename(&retired.join(OLD).join(name), &retired.join(name))?;
        }
        fs::remove_dir(retired.join(OLD)).map_err(failed(&retired))?;
        Ok(retired)
    }
}

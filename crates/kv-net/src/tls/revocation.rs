//! [`Revocations`]: certificate revocation lists, and the open connections that they can end.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use futures::task::AtomicWaker;
use parking_lot::{Mutex, RwLock};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, pem::PemObject as _};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    Certificate, TlsError,
    certificate::parse,
    files::{failed, unusable, without_bom},
};
use crate::Io;

/// The revoked serial numbers of each issuer.
type Serials = BTreeMap<String, BTreeSet<Vec<u8>>>;

/// The certificate revocation lists in a file: one in DER format, or any number in PEM format.
///
/// The file is trusted as the CA file is, so signatures are not checked, and a list stays in force after its
/// `nextUpdate`.
#[derive(Debug)]
pub struct Revocations {
    file: PathBuf,
    serials: RwLock<Serials>,
    connections: Mutex<Vec<Weak<Connection>>>,
}

impl Revocations {
    /// Reads the lists in `file`.
    ///
    /// # Errors
    /// Fails if the file is unreadable or holds no valid list.
    pub fn read(file: &Path) -> Result<Arc<Self>, TlsError> {
        let serials = RwLock::new(read_serials(file)?);
        Ok(Arc::new(Self { file: file.to_owned(), serials, connections: Mutex::default() }))
    }

    /// Returns the path of the file.
    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Reads the file again, and ends the connections whose certificates are now revoked. Returns their number.
    ///
    /// # Errors
    /// See [`Revocations::read`]. The previous lists then stay in force.
    pub fn reload(&self) -> Result<usize, TlsError> {
        let serials = read_serials(&self.file)?;
        *self.serials.write() = serials;
        let open: Vec<_> = self.connections.lock().iter().filter_map(Weak::upgrade).collect();
        let revoked = open.iter().filter(|it| self.contains(it.certificate.chain()));
        Ok(revoked.map(|connection| connection.end()).count())
    }

    /// Returns whether any certificate of `chain` is revoked.
    pub(super) fn contains(&self, chain: &[CertificateDer<'_>]) -> bool {
        let chain: Vec<_> = (chain.iter().filter_map(|der| parse(der).ok()))
            .map(|it| (it.issuer().to_string(), it.serial.to_bytes_be()))
            .collect();
        self.serials.read().iter().any(|(list_issuer, serials)| {
            // Serial numbers are unique only per issuer. A list from outside the chain still applies, as in etcd, so
            // that a difference in the issuer's name cannot disable it.
            let is_foreign = chain.iter().all(|(issuer, _serial)| issuer != list_issuer);
            (chain.iter()).any(|(issuer, serial)| {
                (is_foreign || issuer == list_issuer) && serials.contains(serial)
            })
        })
    }

    /// Wraps a connection so that it fails once `certificate` is revoked.
    pub(super) fn guard(&self, io: Io, certificate: Arc<Certificate>) -> Io {
        let connection = Arc::new(Connection {
            certificate,
            is_revoked: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        });
        let mut connections = self.connections.lock();
        if connections.len() == connections.capacity() {
            connections.retain(|it| it.strong_count() > 0);
            let open = connections.len();
            // Leaves enough room to amortize the next scan.
            connections.reserve(open);
        }
        connections.push(Arc::downgrade(&connection));
        drop(connections);
        // The lists may have been reloaded during the handshake.
        if self.contains(connection.certificate.chain()) {
            connection.end();
        }
        Box::new(Guarded { io, connection })
    }
}

fn read_serials(file: &Path) -> Result<Serials, TlsError> {
    let bytes = std::fs::read(file).map_err(failed(file))?;
    let lists: Result<Vec<_>, _> =
        CertificateRevocationListDer::pem_slice_iter(&without_bom(&bytes)).collect();
    let mut lists = lists.map_err(|error| unusable(file, &error))?;
    if lists.is_empty() {
        lists.push(bytes.into());
    }
    let mut serials = Serials::new();
    for der in &lists {
        let Ok(([], list)) = x509_parser::parse_x509_crl(der) else {
            return Err(unusable(file, &"not a certificate revocation list in PEM or DER format"));
        };
        let revoked = list.iter_revoked_certificates().map(|it| it.serial().to_bytes_be());
        serials.entry(list.issuer().to_string()).or_default().extend(revoked);
    }
    Ok(serials)
}

#[derive(Debug)]
struct Connection {
    certificate: Arc<Certificate>,
    is_revoked: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Connection {
    fn end(&self) {
        self.is_revoked.store(true, Ordering::Release);
        self.reader.wake();
        self.writer.wake();
    }

    fn check(&self, waker: &AtomicWaker, cx: &Context<'_>) -> io::Result<()> {
        waker.register(cx.waker());
        match self.is_revoked.load(Ordering::Acquire) {
            true => Err(io::Error::new(io::ErrorKind::ConnectionAborted, super::REVOKED)),
            false => Ok(()),
        }
    }
}

struct Guarded {
    io: Io,
    connection: Arc<Connection>,
}

impl AsyncRead for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.connection.check(&self.connection.reader, cx)?;
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.connection.check(&self.connection.writer, cx)?;
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection.check(&self.connection.writer, cx)?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connection.check(&self.connection.writer, cx)?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

//! The wrappers around a command: its origin, the user who issued it, and its annex.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kv_types::SessionTag;

use super::{
    CommandError, HEADER_BYTES, KIND_ANNEX, KIND_ORIGIN, KIND_SIGNED, KIND_SIGNED_ETCD, TAG_BYTES,
    version_of,
};
use crate::{
    command::fields::{get_bytes, get_u8, get_u64},
    user::{Author, NOBODY, Rules, UserId},
};

/// The size of the wrapper that names the user.
const SIGNATURE_BYTES: usize = 1 + 1 + 4 + 8;
/// The size of the origin wrapper before its two strings.
const ORIGIN_PREFIX_BYTES: usize = 1 + 1 + 8;

/// The source of a command, for the audit log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    /// The node that received the request.
    pub node: u64,
    /// The client's protocol. Only the first 255 bytes are logged.
    pub protocol: String,
    /// The client's address. Only the first 255 bytes are logged.
    pub address: String,
}

/// Attaches the user who issued a command. No cryptography is involved: nodes trust each other.
#[must_use]
pub fn sign(command: &[u8], author: Author) -> Bytes {
    sign_under(Rules::Native, command, author)
}

/// Like [`sign`], and selects the rules that apply. [`Rules::Etcd`] requires feature level 4.
#[must_use]
pub fn sign_under(rules: Rules, command: &[u8], author: Author) -> Bytes {
    let kind = match rules {
        Rules::Native => KIND_SIGNED,
        Rules::Etcd => KIND_SIGNED_ETCD,
    };
    let mut out = wrapper(kind, SIGNATURE_BYTES, command);
    out.put_u32_le(author.user);
    out.put_u64_le(author.epoch);
    out.put_slice(command);
    out.freeze()
}

/// Attaches the origin to a signed or unsigned command, without changing its effect.
///
/// The result requires feature level 4, and cannot be wrapped again.
#[must_use]
pub fn with_origin(command: &[u8], origin: &Origin) -> Bytes {
    let size = ORIGIN_PREFIX_BYTES + 2 + origin.protocol.len() + origin.address.len();
    let mut out = wrapper(KIND_ORIGIN, size, command);
    out.put_u64_le(origin.node);
    put_short_string(&mut out, &origin.protocol);
    put_short_string(&mut out, &origin.address);
    out.put_slice(command);
    out.freeze()
}

/// Sets the session tag of an encoded command, in place if its buffer is not shared.
///
/// Bytes that are too short to be a command are returned unchanged; validation rejects them.
#[must_use]
pub fn set_tag(command: Bytes, tag: SessionTag) -> Bytes {
    let header_end = command.len() - unwrapped(&command).len() + HEADER_BYTES;
    let mut command = BytesMut::from(command);
    if let Some(mut field) = command.get_mut(header_end - TAG_BYTES..header_end) {
        field.put_u64_le(tag.session);
        field.put_u64_le(tag.sequence);
        field.put_u64_le(tag.lowest_unacknowledged);
    }
    command.freeze()
}

pub(super) fn wrapper(kind: u8, size: usize, command: &[u8]) -> BytesMut {
    let mut out = BytesMut::with_capacity(size + command.len());
    // The first byte determines the feature level of the whole command.
    out.put_u8(version_of(kind).max(command.first().copied().unwrap_or_default()));
    out.put_u8(kind);
    out
}

fn put_short_string(out: &mut BytesMut, text: &str) {
    let longest = u8::try_from(text.len()).unwrap_or(u8::MAX);
    let len = (0..=longest).rfind(|len| text.is_char_boundary((*len).into())).unwrap_or_default();
    out.put_u8(len);
    out.put_slice(&text.as_bytes()[..len.into()]);
}

/// Splits a string with a one-byte length from the bytes after it.
fn split_short_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first()?;
    rest.split_at_checked((*len).into())
}

/// An origin wrapper, borrowed from an encoded command.
struct RawOrigin<'a> {
    node: u64,
    protocol: &'a [u8],
    address: &'a [u8],
    command: &'a [u8],
}

impl<'a> RawOrigin<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let [version, KIND_ORIGIN, rest @ ..] = bytes else { return None };
        let (node, rest) = rest.split_first_chunk()?;
        let (protocol, rest) = split_short_string(rest)?;
        let (address, command) = split_short_string(rest)?;
        let node = u64::from_le_bytes(*node);
        (*version >= version_of(KIND_ORIGIN)).then_some(Self { node, protocol, address, command })
    }
}

/// Returns the origin of an encoded command, if it has one.
pub(crate) fn origin_of(command: &[u8]) -> Option<Origin> {
    let RawOrigin { node, protocol, address, .. } = RawOrigin::parse(command)?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    Some(Origin { node, protocol: text(protocol), address: text(address) })
}

/// Returns the rules that apply to an encoded command.
pub(crate) fn rules_of(command: &[u8]) -> Rules {
    match RawOrigin::parse(command).map_or(command, |origin| origin.command) {
        [_, KIND_SIGNED_ETCD, ..] => Rules::Etcd,
        _ => Rules::Native,
    }
}

/// Returns the user who issued an encoded command, unless that is the anonymous one.
#[must_use]
pub fn signer_of(command: &[u8]) -> Option<UserId> {
    let signed = RawOrigin::parse(command).map_or(command, |origin| origin.command);
    let [_, KIND_SIGNED | KIND_SIGNED_ETCD, author @ ..] = signed else { return None };
    Some(UserId::from_le_bytes(*author.first_chunk()?)).filter(|user| *user != NOBODY)
}

/// Returns an encoded command without its wrappers.
#[inline]
pub(super) fn unwrapped(command: &[u8]) -> &[u8] {
    split_annex(command).1
}

/// Returns the encoded annex of a command, and the command without its wrappers.
#[inline]
pub(super) fn split_annex(command: &[u8]) -> (Option<&[u8]>, &[u8]) {
    let unsigned = match RawOrigin::parse(command).map_or(command, |origin| origin.command) {
        signed @ [_, KIND_SIGNED | KIND_SIGNED_ETCD, ..] => {
            signed.get(SIGNATURE_BYTES..).unwrap_or_default()
        }
        unsigned => unsigned,
    };
    let [_, KIND_ANNEX, rest @ ..] = unsigned else { return (None, unsigned) };
    let parts = rest
        .split_first_chunk()
        .and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize));
    let (annex, plain) = parts.unwrap_or_default();
    (Some(annex), plain)
}

/// Consumes the wrappers, the version and the kind of a command. Returns the author and the kind.
pub(super) fn open(input: &mut Bytes) -> Result<(Option<Author>, u8), CommandError> {
    let origin_bytes = RawOrigin::parse(input).map(|origin| input.len() - origin.command.len());
    let mut kind = get_kind(input)?;
    if kind == KIND_ORIGIN {
        let size = origin_bytes.ok_or(CommandError::Malformed { field: "origin" })?;
        input.advance(size - 2);
        kind = get_kind(input)?;
    }
    let mut author = None;
    if matches!(kind, KIND_SIGNED | KIND_SIGNED_ETCD) {
        let user =
            input.try_get_u32_le().map_err(|_short| CommandError::Malformed { field: "user" })?;
        author = Some(Author { user, epoch: get_u64(input, "epoch")? });
        kind = get_kind(input)?;
        if matches!(kind, KIND_SIGNED | KIND_SIGNED_ETCD) {
            return Err(CommandError::Malformed { field: "signature: there are two" });
        }
    }
    if kind == KIND_ANNEX {
        get_bytes(input, "annex")?;
        kind = get_kind(input)?;
    }
    Ok((author, kind))
}

fn get_kind(input: &mut Bytes) -> Result<u8, CommandError> {
    let supported = super::COMMAND_VERSION;
    match get_u8(input, "version")? {
        0 => Err(CommandError::Malformed { field: "version" }),
        found if found > supported => Err(CommandError::UnknownVersion { found, supported }),
        _ => get_u8(input, "kind"),
    }
}

//! Operations and their outcomes, independent of the protocol.

use bytes::Bytes;
use etcd_wire::client::CallError;
use kv_types::{Fault, LeaseId};

const LIMITED: &str = "the limit `";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrontEnd {
    Native,
    Grpc,
    Json,
    Console,
}

impl FrontEnd {
    pub const ALL: [Self; 4] = [Self::Native, Self::Grpc, Self::Json, Self::Console];
    /// All but the console, which has no plain writes.
    pub const APIS: [Self; 3] = [Self::Native, Self::Grpc, Self::Json];

    /// Returns the name in the audit log.
    pub const fn protocol(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Grpc => "grpc",
            Self::Json => "json",
            Self::Console => "http",
        }
    }

    pub const fn supports(self, op: Op<'_>) -> bool {
        match self {
            Self::Native => !matches!(op, Op::LeaseKeys(_)),
            Self::Grpc | Self::Json => true,
            Self::Console => matches!(op, Op::Range(_) | Op::Login { .. }),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Op<'a> {
    Get(&'a str),
    /// Lists a prefix.
    Range(&'a str),
    /// Writes a value of this many bytes.
    Put(&'a str, usize),
    Delete(&'a str),
    /// Deletes a prefix.
    DeleteRange(&'a str),
    /// Writes one key and deletes another, provided that a third is absent.
    Txn {
        absent: &'a str,
        put: &'a str,
        delete: &'a str,
    },
    /// Waits for the first changes in the history of a key.
    Watch(&'a str),
    Grant {
        lease: LeaseId,
        seconds: u64,
    },
    KeepAlive(LeaseId),
    Revoke(LeaseId),
    Leases,
    LeaseKeys(LeaseId),
    AddRole(&'a str),
    Login {
        user: &'a str,
        secret: &'a str,
    },
}

/// The class of an error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Rejection {
    Denied,
    /// The credentials are wrong, or the token is no longer valid.
    Unauthenticated,
    Throttled,
    /// The request is invalid or too large.
    Invalid,
    NoSpace,
    /// The message of a limit on a prefix or a user.
    Limited(String),
    Other(String),
}

/// The keys or lease ids in a response, or its error.
pub type Outcome = Result<Vec<String>, Rejection>;

impl From<Fault> for Rejection {
    fn from(error: Fault) -> Self {
        match error {
            Fault::Denied { .. } => Self::Denied,
            Fault::LoginRefused { retry_after_ms: 0, .. } => Self::Unauthenticated,
            Fault::LoginRefused { .. } => Self::Throttled,
            Fault::TooLarge { .. }
            | Fault::ResponseTooLarge { .. }
            | Fault::ResponseExceedsMemory { .. }
            | Fault::BadInput { .. } => Self::Invalid,
            Fault::DiskFull { .. } | Fault::QuotaExceeded { .. } => Self::NoSpace,
            Fault::LimitExceeded { exceeded, .. } => Self::Limited(exceeded.to_string()),
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<CallError> for Rejection {
    fn from(error: CallError) -> Self {
        Self::of_etcd(&error.message)
    }
}

impl Rejection {
    /// Classifies by text, as etcd's clients do: etcd uses the code `InvalidArgument` for three of the classes, and a
    /// canceled watch has no code at all.
    pub fn of_etcd(message: &str) -> Self {
        if let Some(at) = message.find(LIMITED) {
            return Self::Limited(message[at..].to_owned());
        }
        let classes = [
            ("permission denied", Self::Denied),
            ("user name is empty", Self::Denied),
            ("authentication failed", Self::Unauthenticated),
            ("invalid auth token", Self::Unauthenticated),
            ("too many failures", Self::Throttled),
            ("too large", Self::Invalid),
            ("1 to 1024 bytes", Self::Invalid),
            ("1 to 64 letters", Self::Invalid),
            ("database space exceeded", Self::NoSpace),
        ];
        let class = classes.into_iter().find(|(text, _)| message.contains(text));
        class.map_or_else(|| Self::Other(message.to_owned()), |(_, class)| class)
    }
}

/// Returns the outcome of a request that succeeds with these keys or ids.
pub fn ok<T: ToString>(items: &[T]) -> Outcome {
    Ok(items.iter().map(ToString::to_string).collect())
}

pub fn texts(keys: impl IntoIterator<Item = Bytes>) -> Vec<String> {
    keys.into_iter().map(|key| String::from_utf8(key.into()).unwrap()).collect()
}

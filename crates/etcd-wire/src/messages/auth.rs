//! Authentication, user and role messages.

use std::fmt;

use super::ResponseHeader;

messages! {
    #[prost(skip_debug)]
    AuthenticateRequest {
        1: string name;
        2: string password;
    }

    #[prost(skip_debug)]
    AuthenticateResponse {
        1: ResponseHeader header;
        2: string token;
    }

    AuthStatusResponse {
        1: ResponseHeader header;
        2: bool enabled;
        3: uint64 auth_revision (rename = "authRevision");
    }

    UserAddOptions {
        1: bool no_password (alias = "noPassword");
    }

    #[prost(skip_debug)]
    UserAddRequest {
        1: string name;
        2: string password;
        3: UserAddOptions options;
        4: string hashed_password (rename = "hashedPassword");
    }

    UserRequest {
        1: string name;
    }

    #[prost(skip_debug)]
    UserPasswordRequest {
        1: string name;
        2: string password;
        3: string hashed_password (rename = "hashedPassword");
    }

    UserGrantRequest {
        1: string user;
        2: string role;
    }

    UserRevokeRequest {
        1: string name;
        2: string role;
    }

    UserResponse {
        1: ResponseHeader header;
        2: [string] roles;
    }

    UsersResponse {
        1: ResponseHeader header;
        2: [string] users;
    }

    RoleAddRequest {
        1: string name;
    }

    RoleRequest {
        1: string role;
    }

    Permission {
        1: enum("crate::json::permission") perm_type (rename = "permType");
        2: bytes key;
        3: bytes range_end (alias = "rangeEnd");
    }

    RoleResponse {
        1: ResponseHeader header;
        2: [Permission] perm;
    }

    RolesResponse {
        1: ResponseHeader header;
        2: [string] roles;
    }

    RoleGrantRequest {
        1: string name;
        2: Permission perm;
    }

    RoleRevokeRequest {
        1: string role;
        2: bytes key;
        3: bytes range_end (alias = "rangeEnd");
    }
}

/// Implements `Debug` with only the listed fields, for messages that carry a secret.
macro_rules! debug_only {
    ($message:ident: $($field:ident),+) => {
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field))+
                    .finish_non_exhaustive()
            }
        }
    };
}

debug_only!(AuthenticateRequest: name);
debug_only!(AuthenticateResponse: header);
debug_only!(UserAddRequest: name, options);
debug_only!(UserPasswordRequest: name);

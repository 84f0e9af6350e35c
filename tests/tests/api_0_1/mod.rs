//! The public API of release 0.1.0, pinned by signature, fields and variants. Nothing here runs. If this stops
//! compiling, so does a user's program: fix the crate, not these files.
//!
//! Do not add new items here. `raft_core::Message` is left out, because drivers treat it as opaque.

#![expect(dead_code, reason = "it is compiled, not run")]

/// Asserts that a value has exactly the type `T`.
pub(crate) const fn is<T>(_: &T) {}

/// Pins the types of constants and statics.
macro_rules! constants {
    ($($($path:ident)::+: $type:ty;)*) => {
        $(const _: fn() = || crate::api_0_1::is::<$type>(&$($path)::+);)*
    };
}

/// Pins the signatures of functions and methods. Generic parameters come first.
macro_rules! calls {
    ($($([$($generic:tt)*])? $($path:ident)::+ ($($name:ident: $type:ty),* $(,)?) $(-> $result:ty)?;)*) => {
        $(const _: () = {
            fn call $(<$($generic)*>)? ($($name: $type),*) $(-> $result)? {
                $($path)::+ ($($name),*)
            }
        };)*
    };
}

/// Pins the signatures of `async` functions, and that their futures can be spawned.
macro_rules! async_calls {
    ($($([$($generic:tt)*])? $($path:ident)::+ ($($name:ident: $type:ty),* $(,)?) $(-> $result:ty)?;)*) => {
        calls! { $($([$($generic)*])? $($path)::+ ($($name: $type),*) -> future!($($result)?);)* }
    };
}

/// Expands to the return type of such a function.
macro_rules! future {
    () => { impl Future<Output = ()> + Send };
    ($result:ty) => { impl Future<Output = $result> + Send };
}

/// Pins structs that users construct and destructure.
macro_rules! structs {
    ($($([$($generic:tt)*])? $type:ident { $($field:ident: $of:ty),* $(,)? })*) => {
        $(const _: () = {
            fn make $(<$($generic)*>)? (it: $type $(<$($generic)*>)?) -> $type $(<$($generic)*>)? {
                let $type { $($field),* } = it;
                $(crate::api_0_1::is::<$of>(&$field);)*
                $type { $($field),* }
            }
        };)*
    };
}

/// Pins tuple structs with a single field.
macro_rules! tuples {
    ($($($type:ident),+ ($of:ty);)*) => {
        $($(const _: fn($of) -> $type = |it| {
            let $type(it) = $type(it);
            $type(it)
        };)+)*
    };
}

/// Pins structs whose fields users only read. They may gain fields.
macro_rules! fields {
    ($($([$($generic:tt)*])? $type:ident { $($field:ident: $of:ty),* $(,)? })*) => {
        $(const _: () = {
            fn read $(<$($generic)*>)? (it: &$type $(<$($generic)*>)?) {
                $(crate::api_0_1::is::<$of>(&it.$field);)*
            }
        };)*
    };
}

/// Pins enums that users match exhaustively.
macro_rules! enums {
    ($($([$($generic:tt)*])? $type:ident { $(
        $variant:ident $({ $($field:ident: $of:ty),* })? $(($($part:ident: $kind:ty),*))?
    ),* $(,)? })*) => {
        $(const _: () = {
            fn tell $(<$($generic)*>)? (it: &$type $(<$($generic)*>)?) {
                match it {
                    $($type::$variant $({ $($field),* })? $(($($part),*))? => {
                        $($(crate::api_0_1::is::<$of>($field);)*)?
                        $($(crate::api_0_1::is::<$kind>($part);)*)?
                    })*
                }
            }
        };)*
    };
}

/// Pins enums that may gain variants.
macro_rules! open_enums {
    ($($([$($generic:tt)*])? $type:ident { $(
        $variant:ident $({ $($field:ident: $of:ty),* })? $(($($part:ident: $kind:ty),*))?
    ),* $(,)? })*) => {
        $(const _: () = {
            fn read $(<$($generic)*>)? (it: &$type $(<$($generic)*>)?) {
                match it {
                    $($type::$variant $({ $($field),* })? $(($($part),*))? => {
                        $($(crate::api_0_1::is::<$of>($field);)*)?
                        $($(crate::api_0_1::is::<$kind>($part);)*)?
                    })*
                    _ => {}
                }
            }
        };)*
    };
}

/// Pins trait implementations.
macro_rules! traits {
    ($($($bound:path),+ => $($type:ty),+;)*) => {
        $(const _: fn() = || {
            fn has<T: $($bound +)+>() {}
            $(has::<$type>();)+
        };)*
    };
}

mod client;
mod core;
mod server;
mod store;
